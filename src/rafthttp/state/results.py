"""What a command returned or raised, as bytes, and back in the process that asked.

A result is msgpack `[0, result]`. An exception is `[1, "module:Class", [argument, ...], {attribute:
value}]`, and `[1, "", [text], {}]` if it cannot be sent as itself.
"""

from __future__ import annotations

import sys
from collections.abc import Iterable
from types import GetSetDescriptorType, ModuleType
from typing import Any, Final, cast

import msgspec

from rafthttp.raft.errors import CommandError, RaftError, describe_error
from rafthttp.state.methods import Method
from rafthttp.state.unusual_values import UNFIT
from rafthttp.state.values import ENCODER

RESULT: Final = b"\x92\x00"
"""Begins an answer that is no exception."""

NONE: Final = RESULT + b"\xc0"
"""The answer of a command that returns nothing."""

_RAISED: Final = msgspec.msgpack.Decoder(tuple[int, str, tuple[Any, ...], dict[str, Any]])

_NEVER_RAISED: Final = (RaftError, StopIteration, StopAsyncIteration)
"""A `RaftError` would say whether the command was applied; coroutines cannot raise the others."""

_HEAP_TYPE: Final = 1 << 9
"""CPython's flag of classes that were not compiled into the interpreter (`Py_TPFLAGS_HEAPTYPE`)."""

# These read `__dict__` itself: an attribute of this name may be code of the class or module.
_MODULE_DICT: Final[GetSetDescriptorType] = vars(ModuleType)["__dict__"]
_CLASS_DICT: Final[GetSetDescriptorType] = vars(type)["__dict__"]
_ERROR_DICT: Final[GetSetDescriptorType] = vars(BaseException)["__dict__"]


def encode_result(method: Method, result: object) -> bytes:
    """Encode what a command returned. If that cannot be sent, the caller gets a `CommandError`."""
    if result is None:
        return NONE
    try:
        encoded = ENCODER.encode(result)
        if method.returns_float:  # 5 and 5.0 are the same to type checkers, but not as bytes
            encoded = ENCODER.encode(method.result.decode(encoded))
        return RESULT + encoded
    except Exception as error:  # noqa: BLE001 - the application's, too: models have methods
        return encode_text(
            f"the command was applied, but its result of type {type(result).__name__} cannot be"
            f" sent: {describe_error(error)}"
        )


def encode_error(error: Exception) -> bytes:
    """Encode what a command raised, with the line that raised it as a note."""
    kind = type(error)
    attributes = dict(vars(error))
    attributes["__notes__"] = [*attributes.get("__notes__", ()), _place(error)]
    if _is_plain(error.args) and _is_plain(attributes):
        try:
            name = f"{kind.__module__}:{kind.__qualname__}"
            return ENCODER.encode((1, name, error.args, attributes))
        except UNFIT:
            pass  # a number of more than 64 bits, a surrogate, or a subclass of a plain type
    return encode_text(describe_error(error))


def encode_text(text: str) -> bytes:
    """Encode a `CommandError`."""
    return ENCODER.encode((1, "", (text.encode("utf-8", "backslashreplace").decode(),), {}))


def decode_result(method: Method, encoded: bytes) -> Any:
    """Return what the method returned.

    Raises:
        Exception: what the method raised, or a `CommandError` in its place.
    """
    if encoded.startswith(RESULT):
        try:
            return method.result.decode(encoded[len(RESULT) :])
        except UNFIT as error:
            raise CommandError(
                f"{method.name}() was applied, but did not return what its annotation says: {error}"
            ) from None
    _, name, args, attributes = _RAISED.decode(encoded)
    raise _rebuilt(name, args, attributes)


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


def _is_plain(value: object, depth: int = 8) -> bool:
    """Return whether a value is the same after it was encoded and decoded without its type."""
    if value is None or isinstance(value, bool | int | float | str | bytes):
        return True
    if not depth or not isinstance(value, dict | list | tuple):
        return False
    items: Iterable[Any] = cast("Iterable[Any]", value)
    if isinstance(value, dict):
        if not all(isinstance(key, str) for key in items):
            return False
        items = cast("dict[str, Any]", value).values()
    return all(_is_plain(item, depth - 1) for item in items)


def _rebuilt(name: str, args: tuple[Any, ...], attributes: dict[str, Any]) -> Exception:
    """Return an exception of a class that is loaded already.

    The bytes may come from a process that was taken over. So nothing is imported, and no code of
    the module or the class runs: no `__getattr__`, no `__init__`, no property.
    """
    found = _loaded_class(name)
    if found is None:
        text = " ".join(str(arg) for arg in args)
        return CommandError(f"{name.rpartition(':')[2]}: {text}" if name else text)
    native = next(base for base in found.__mro__ if not base.__flags__ & _HEAP_TYPE)
    try:
        error: Exception = native.__new__(found, *args)
        native.__init__(error, *args)  # type: ignore[misc]  # `error` is an instance of `native`
    except TypeError:  # its arguments are not those of the class, as for a UnicodeDecodeError
        return CommandError(f"{name.rpartition(':')[2]}: {args}")
    _ERROR_DICT.__get__(error).update(attributes)
    return error


def _loaded_class(name: str) -> type[Exception] | None:
    module_name, _, path = name.partition(":")
    found: Any = sys.modules.get(module_name)
    if not issubclass(type(found), ModuleType):
        return None
    namespace = _MODULE_DICT.__get__(found)
    for part in path.split("."):
        found = namespace.get(part)
        if not issubclass(type(found), type):
            return None
        namespace = _CLASS_DICT.__get__(found)
    if not issubclass(found, Exception) or issubclass(found, _NEVER_RAISED):
        return None
    return found  # type: ignore[no-any-return]  # checked above
