"""What a command returned or raised, as bytes, and back in the process that asked.

An answer is a msgpack array whose first element says what it is. It has the format of its call.

    [0, result], [1, ...]      a result and an exception in format 1; `[0, nil]` is in both formats
    [2, result]                a plain result
    [3, tree, [warning, ...]]  any other result
    [4, tree]                  an exception
    [5, text]                  a result that cannot be sent

Empty bytes stand for a result that the table of sessions has dropped.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from typing import Any, Final

from rafthttp.raft.errors import CommandError, ResultUnavailableError, describe_error
from rafthttp.state.encoding.methods import Method
from rafthttp.state.sessions import answers
from rafthttp.state.values import exceptions
from rafthttp.state.values.annotations.kinds import Check
from rafthttp.state.values.checksums import whole_as_int
from rafthttp.state.values.format1 import methods as format1
from rafthttp.state.values.format1.unusual_values import UNFIT
from rafthttp.state.values.packing import SCALARS, RefusedError, UnreadableError, pack, unpack
from rafthttp.state.values.reader import Reader
from rafthttp.state.values.table import Table
from rafthttp.state.values.writer import Writer

NONE: Final = format1.RESULT + b"\xc0"
"""The answer of a command that returns nothing."""

_OLD_RESULT: Final = 0
_OLD_ERROR: Final = 1
_PLAIN: Final = 2
_WALKED: Final = 3
_ERROR: Final = 4
_UNSENDABLE: Final = 5
_PLAIN_HEAD: Final = b"\x92\x02"

_DROPPED: Final = (
    "the command has succeeded once, and was not applied again. Its result is no longer known: it"
    " was too large to keep, or there were too many"
)
_TEXT_MAX: Final = 1000
"""Characters that are kept of an exception that is too large to keep."""


class _ErrorReader(Reader):
    """A `Reader` for an exception."""

    def other(self, name: Any, tree: dict[str, Any]) -> Any:
        """Return a value that is neither plain nor a record (`Reader.other`)."""
        if name == exceptions.LOADED:
            return exceptions.loaded(*tree["v"])
        return super().other(name, tree)


def encode_result(method: Method, table: Table, result: Any, losses: Sequence[str] = ()) -> bytes:
    """Encode what a method returned. If that cannot be sent, the caller gets an error."""
    if result is None:
        return NONE
    if type(result) in SCALARS and not losses:
        return _PLAIN_HEAD + pack(result)
    try:
        try:
            return _result(table, result, losses)
        except RefusedError:
            check = Check(table, is_argument=False, is_deep=True)
            conformed = method.result.conform(result, check)
            return _result(table, conformed, [*losses, *check.losses])
    except (TypeError, ValueError, RecursionError) as error:
        if not method.is_query:
            return encode_unavailable(format1.unsendable(result, error))
        return encode_unavailable(
            f"the query's result of type {type(result).__name__} cannot be sent:"
            f" {describe_error(error)}"
        )


def encode_unavailable(text: str) -> bytes:
    """Encode a `ResultUnavailableError`."""
    return pack([_UNSENDABLE, text])


def _result(table: Table, result: Any, losses: Sequence[str]) -> bytes:
    writer = Writer(table)
    tree = writer.tree(result)
    if writer.is_plain and not losses:
        return _PLAIN_HEAD + pack(tree)
    return pack([_WALKED, tree, list(dict.fromkeys(losses))])


def comparable(result: Any, answer: bytes, is_tolerant: bool) -> bytes:
    """Return what of an answer is the same on all copies whose states are equal.

    The bytes of a nested value also depend on which of its objects are shared. For
    `is_tolerant`, see `Table`.
    """
    kind = type(result)
    if kind is float and is_tolerant:
        return _PLAIN_HEAD + pack(whole_as_int(result))
    if kind in SCALARS:
        return answer
    if not is_tolerant and (kind is list or kind is tuple or kind is dict):
        keys_are_plain = SCALARS.issuperset(map(type, result))
        if keys_are_plain and (kind is not dict or SCALARS.issuperset(map(type, result.values()))):
            return answer
    return b""


def encode_error(table: Table | None, error: Exception) -> bytes:
    """Encode what a method raised, with the line that raised it as a note.

    Args:
        table: the classes that the exception may hold; None for format 1.
        error: the exception. It stays as it is.
    """
    attributes = vars(error)
    notes = attributes.get("__notes__")
    attributes["__notes__"] = [*(notes or ()), _place(error)]
    try:
        return encode_noted_error(table, error)
    finally:
        if notes is None:
            del attributes["__notes__"]
        else:
            attributes["__notes__"] = notes


def encode_noted_error(table: Table | None, error: Exception) -> bytes:
    """Do the same as `encode_error` for an exception that has its note."""
    if table is None:
        return format1.encode_error(error)
    writer = Writer(table)
    writer.takes_exceptions = True
    try:
        return pack([_ERROR, writer.tree(error)])
    except (TypeError, ValueError, RecursionError) as refusal:
        answer, text = format1.encode_error(error), describe_error(error)
        if answer != format1.encode_text(text):
            return answer
        return format1.encode_text(f"{text} (it has lost its class, because {refusal})")


def is_error(answer: bytes) -> bool:
    """Return whether an answer is an exception."""
    return len(answer) > 1 and answer[1] in (_OLD_ERROR, _ERROR)


def is_portable(answer: bytes) -> bool:
    """Return whether an answer names no class of a table."""
    return len(answer) < 2 or answer[1] not in (_WALKED, _ERROR)


def is_old(answer: bytes) -> bool:
    """Return whether an answer is in format 1."""
    return len(answer) > 1 and answer[1] in (_OLD_RESULT, _OLD_ERROR)


def to_remember(answer: bytes) -> bytes:
    """Return what the table of sessions keeps of an answer, so that a refusal stays one."""
    is_refusal = is_error(answer)
    if is_refusal and len(answer) > answers.ANSWER_SIZE_BYTES_MAX - 8:
        parts = unpack(answer)
        name, text = (parts[1]["c"], parts[1]["v"]) if parts[0] == _ERROR else parts[1:3]
        answer = format1.encode_text(
            f"{name.rpartition(':')[2]}: {str(text)[:_TEXT_MAX]} (the command has raised this, and"
            " it was too large to keep whole)"
        )
    return answers.encode_outcome(answer, is_refusal=is_refusal)


def decode_result(method: Method, table: Table, answer: bytes) -> Any:
    """Return what the method returned. If that has not its annotated type, it is converted.

    Raises:
        Exception: what the method raised, or a `CommandError` in its place.
    """
    if answer == NONE:
        return None
    if is_error(answer):
        raise decode_error(table, answer)
    result, losses = read_result(method, table, answer)
    if type(result) not in method.result.free:
        with suppress(TypeError, RecursionError):  # a plain call would return it, too
            result = method.result.conform(result, Check(table, is_argument=False))
    if losses:
        method.warn(losses)
    return result


def read_result(method: Method, table: Table, answer: bytes) -> tuple[Any, list[str]]:
    """Return the result in an answer that is no exception, and the warnings that go with it.

    Raises:
        ResultUnavailableError: it has none, or this program cannot read it.
    """
    if not answer:
        raise ResultUnavailableError(_DROPPED)
    kind = answer[1]
    try:
        if kind == _PLAIN:
            return unpack(answer[len(_PLAIN_HEAD) :]), []
        if kind == _WALKED:
            _, tree, losses = unpack(answer)
            return Reader(table).value(tree), losses
        if kind == _UNSENDABLE:
            raise ResultUnavailableError(unpack(answer)[1])
        old = method.old()
        if kind != _OLD_RESULT or old is None:
            raise UnreadableError("it is of another release")
        return old.decode_result(answer), []
    except UNFIT as error:
        applied = "" if method.is_query else " was applied, but"
        raise ResultUnavailableError(
            f"{method.name}(){applied} did not return what its annotation says: {error}"
        ) from None


def decode_error(table: Table, answer: bytes) -> Exception:
    """Return the exception in an answer, or a `CommandError` in its place."""
    if answer[1] == _OLD_ERROR:
        _, name, arguments, attributes = format1.decode_error(answer)
        error = exceptions.blank(name, arguments)
        exceptions.fill(error, attributes)
        return error
    reader = _ErrorReader(table)
    reader.takes_exceptions = True
    tree = unpack(answer)[1]
    name = str(tree.get("c")).rpartition(":")[2]
    try:
        found = reader.value(tree)
    except UnreadableError as unreadable:
        return CommandError(f"{name}, which this program cannot read: {describe_error(unreadable)}")
    return found if isinstance(found, Exception) else CommandError(name)


def _place(error: Exception) -> str:
    """Return where an exception was raised: its traceback stays on the copies."""
    trace = error.__traceback__
    while trace is not None and trace.tb_next is not None:
        trace = trace.tb_next
    if trace is None:
        return "raised on the copies of the state"
    code = trace.tb_frame.f_code
    file = code.co_filename.replace("\\", "/").rpartition("/")[2]
    return f"raised on the copies of the state, in {code.co_name} ({file}, line {trace.tb_lineno})"
