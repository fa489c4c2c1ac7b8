"""The snapshot of the state machines of a node, in any format.

It is a magic number, the head of `History`, and pieces of fields. The library's state comes first,
as its schemas say how to read the application's.

It has only what is active, so a release that is withdrawn leaves no trace. Under `CHECKED_REPLAYS`,
the next activation resets all else. Before that, the log may go on with an activation that keeps
it. So there is no snapshot while a new field or attribute has another value than its default.
"""

from __future__ import annotations

import copy
import itertools
import struct
from collections import defaultdict
from collections.abc import Callable, Collection, Iterator, Sequence, Sized
from contextlib import AbstractContextManager, closing, contextmanager, nullcontext
from functools import partial
from operator import itemgetter
from typing import Any, BinaryIO, Final, NamedTuple

from rafthttp.raft.errors import ReplicaFailedError, describe_error
from rafthttp.raft.support.object_graphs import free
from rafthttp.state.encoding.definition import Definition
from rafthttp.state.encoding.schema import Schema
from rafthttp.state.machine import StateMachine
from rafthttp.state.replica.active_rules import CANNOT_GO_ON, ActiveRules
from rafthttp.state.replica.history import History
from rafthttp.state.replica.rules import ExactRules, OldRules, Rules
from rafthttp.state.sessions.snapshot import read_parts, read_up_to
from rafthttp.state.values.checksums import Checksums
from rafthttp.state.values.fields import FieldReader, FieldWriter
from rafthttp.state.values.format1.shapes import UnknownPartError, decode_plain, reduced
from rafthttp.state.values.format1.unusual_values import encode_piece
from rafthttp.state.values.large_trees import Data, joined, pack_in_steps
from rafthttp.state.values.packing import RefusedError
from rafthttp.state.values.settings import check_like_default
from rafthttp.state.values.table import NotActiveError, Table

_OLD_MAGIC: Final = b"\xf7RHSTA\x01"
_MAGIC: Final = b"\xf7RHSTA\x02"
_CHECKED_MAGIC: Final = b"\xf7RHSTA\x03"
"""Format 3 is format 2 with the sum of results behind the time."""
_TIME_SIZE_BYTES: Final = 8
_RESULTS_SIZE_BYTES: Final = 4
_PIECE: Final = struct.Struct(">BHQ")
"""Number of the state machine, and the sizes of a field's name and of its content."""
_END: Final = _PIECE.pack(0xFF, 0, 0)
_NOT_YET: Final = (
    "can only be stored once all members run this release. Until then, this member keeps its log"
)


class _Captured(NamedTuple):
    """The pieces of one state machine, with their fields' names, and what makes their encoder."""

    number: int
    pieces: list[tuple[str, Any]]
    encoder: Callable[[], AbstractContextManager[Callable[[str, Any], Data]]]


class Snapshot:
    """An `FSMSnapshot` of fields in pieces.

    Args:
        rules: the active ones.
        history: the last commands.

    Raises:
        TypeError: a value cannot be kept, or is not active. The text names its field.
    """

    def __init__(self, rules: ActiveRules, history: History) -> None:
        is_format_2 = rules.is_format_2
        magic = _CHECKED_MAGIC if rules.is_checked else _MAGIC if is_format_2 else _OLD_MAGIC
        self._head = magic + history.head()
        if is_format_2:
            self._head += history.time_ns.to_bytes(_TIME_SIZE_BYTES, signed=True)
        if rules.is_checked:
            self._head += history.results.to_bytes(_RESULTS_SIZE_BYTES)
        # Before the first activation no command has run, and every release can read "no pieces".
        numbered = list(enumerate(rules.of.values())) if rules.active else []
        self._captured = [_capture_active(number, one, rules) for number, one in reversed(numbered)]

    def persist(self, sink: BinaryIO) -> None:
        """Write the pieces (`FSMSnapshot`)."""
        sink.write(self._head)
        for number, pieces, encoder in self._captured:
            with encoder() as encode:  # it reads each piece back, as the snapshot replaces the log
                for name, piece in pieces:
                    field, data = name.encode(), encode(name, piece)
                    sink.write(_PIECE.pack(number, len(field), len(data)) + field)
                    sink.write(data)
        sink.write(_END)

    def release(self) -> None:
        """Free the pieces (`FSMSnapshot`)."""
        free(self._captured)


def trial(rules: Rules) -> Callable[[], None]:
    """Capture one state machine in format 2, and return what writes it to nowhere.

    Both steps raise `TypeError` if a snapshot could not keep a field.
    """
    definition, table = rules.machine._definition, copy.copy(rules.compared)
    table.new_parts, table.is_checked = {}, True  # as after the activation of this program
    _, pieces, encoder = _capture(0, rules, definition.fields, FieldWriter(table))

    def write() -> None:
        with encoder() as encode:
            for name, piece in pieces:
                encode(name, piece)

    return write


def _capture_active(number: int, rules: Rules, active: ActiveRules) -> _Captured:
    if not active.is_format_2:
        return _capture_old(number, rules, active.active.get(rules.machine._prefix))
    if not active.is_checked:
        _check_unused(rules, rules.fields)
    table = copy.copy(rules.compared)
    table.is_checked = active.is_checked
    names = [name for name in rules.machine._definition.fields if name in rules.fields]
    return _capture(number, rules, names, FieldWriter(table, is_strict=True))


def _check_unused(rules: Rules, active: Collection[str]) -> None:
    """Raise `TypeError` unless each field that is not active has its initial value."""
    definition, checksums = rules.machine._definition, Checksums(rules.table)
    for name in definition.fields:
        if name not in active:
            value, initial = vars(rules.machine)[name], definition.initial_value(name)
            if type(value) is type(initial) is defaultdict:  # format 1 takes some factories away
                initial.default_factory = value.default_factory
            sizes = {len(one) if isinstance(one, Sized) else 0 for one in (value, initial)}
            if len(sizes) > 1 or checksums.of(value) != checksums.of(initial):
                raise TypeError(f"the field {name} of {definition.name} {_NOT_YET}")


def _capture(number: int, rules: Rules, names: Collection[str], writer: FieldWriter) -> _Captured:
    definition, values = rules.machine._definition, vars(rules.machine)
    pieces: list[tuple[str, Any]] = []
    for name in names:
        try:
            captured = writer.capture(values[name], definition.fields[name].default)
            pieces += zip(itertools.repeat(name), captured)
        except Exception as error:
            raise _field_error(definition, name, error) from error
    writer.close()
    return _Captured(number, pieces, partial(_encoder, definition, rules.table, writer.referred))


@contextmanager
def _encoder(
    definition: Definition, table: Table, referred: set[int]
) -> Iterator[Callable[[str, Any], Data]]:
    with closing(FieldReader(table, referred)) as reader:
        yield partial(_encode, definition, reader)


def _encode(definition: Definition, reader: FieldReader, name: str, piece: Any) -> Data:
    try:
        data = pack_in_steps(piece)
        reader.read(data, partial(definition.initial_value, name))
    except Exception as error:
        raise _field_error(definition, name, error) from error
    return data


def _field_error(definition: Definition, name: str, error: Exception) -> TypeError:
    text = str(error) if isinstance(error, RefusedError) else describe_error(error)
    if isinstance(error, NotActiveError | UnknownPartError):
        text = f"{error} {_NOT_YET}"
    return TypeError(f"the field {name} of {definition.name}: {text}")


def _capture_old(number: int, rules: Rules, schema: Schema | None) -> _Captured:
    definition, values = rules.machine._definition, vars(rules.machine)
    fields = definition.old_fields
    active = {} if schema is None else schema.fields["object"]
    own = rules.program.fields["object"] if isinstance(rules, OldRules) else {}
    names = [name for name in fields.types if name in active]
    _check_unused(rules, names)
    for name in names:  # a dictionary is read into its default
        value, default = values[name], definition.fields[name].default
        is_alike = type(value) is type(default) and name not in definition.factories
        if is_alike and isinstance(value, dict):
            try:
                check_like_default(value, default)
            except RefusedError as error:
                raise _field_error(definition, name, error) from error

    def encode(name: str, piece: Any) -> bytes:
        data = encode_piece(piece)
        if own[name][0] != active[name][0]:
            try:
                data = encode_piece(
                    reduced(decode_plain(data), own[name][0], active[name][0], name)
                )
            except Exception as error:
                raise _field_error(definition, name, error) from error
        fields.decode_piece(name, data)
        return data

    return _Captured(number, list(fields.capture(values, names)), lambda: nullcontext(encode))


class SnapshotContents(NamedTuple):
    """What a snapshot has: the history, and the fields of each state machine."""

    history: History
    values: list[dict[str, Any]]


def initial_contents(machines: Sequence[StateMachine]) -> SnapshotContents:
    """Return the states before the first command."""
    return SnapshotContents(History(), [one._definition.initial_values() for one in machines])


def read_snapshot(source: BinaryIO, machines: Sequence[StateMachine]) -> SnapshotContents:
    """Read a snapshot. The state machines, of which the library's is the last, stay as they are.

    Raises:
        ReplicaFailedError: the snapshot has a state that this program does not know.
        ValueError: the snapshot is incomplete or damaged.
    """
    magic = read_up_to(source, len(_MAGIC))
    if magic not in (_CHECKED_MAGIC, _MAGIC, _OLD_MAGIC):
        raise ValueError("the snapshot is not of a StateMachine, or of a newer release")
    history = History.read(source)
    if magic != _OLD_MAGIC:  # if it is cut off here, so are the pieces
        history.time_ns = int.from_bytes(read_up_to(source, _TIME_SIZE_BYTES), signed=True)
    if magic == _CHECKED_MAGIC:
        history.begin_results(int.from_bytes(read_up_to(source, _RESULTS_SIZE_BYTES)))
    values = [machine._definition.initial_values() for machine in machines]
    known = [Rules(machine) for machine in machines]
    for number, group in itertools.groupby(_read_pieces(source), itemgetter(0)):
        pieces = map(itemgetter(1, 2), group)
        try:
            definition = machines[number]._definition
            if magic != _OLD_MAGIC:
                _read_fields(known[number], pieces, values[number], magic == _CHECKED_MAGIC)
            else:
                old_pieces = ((name, bytes(data)) for name, data in pieces)
                definition.old_fields.decode(old_pieces, values[number])
        except (LookupError, TypeError, AttributeError) as error:
            raise ValueError(f"the snapshot cannot be read: {error}") from error
        if number == len(machines) - 1:
            rules = ActiveRules(machines, values[number]["schemas"])
            if rules.refusal is not None:
                raise ReplicaFailedError(rules.refusal)
            known = list(rules.of.values())
    if source.read(1):
        raise ValueError("the snapshot has data behind its end")
    return SnapshotContents(history, values)


def _read_fields(
    rules: Rules, pieces: Iterator[tuple[str, Data]], values: dict[str, Any], is_checked: bool
) -> None:
    """Replace initial values by those in a snapshot, which may have fewer or more fields.

    Release 0.3 also wrote fields that were not active. They are read, because an activation may
    follow in the log that keeps them. One that cannot be read is of a withdrawn release.
    """
    definition, table = rules.machine._definition, copy.copy(rules.table)
    table.is_checked = is_checked
    reader, withdrawn = FieldReader(table), set[str]()
    for name, data in pieces:
        if name in values and name not in withdrawn:
            try:
                values[name] = reader.read(data, partial(definition.initial_value, name))
            except MemoryError:
                raise
            except Exception as error:
                if isinstance(error, NotActiveError):
                    raise _declared_error(error) from None
                if name in rules.fields or not isinstance(rules, ExactRules):
                    raise _field_error(definition, name, error) from error
                reader.give_up()
                withdrawn.add(name)
                values[name] = definition.initial_value(name)
    reader.close()


def _declared_error(attribute: NotActiveError) -> ReplicaFailedError:
    return ReplicaFailedError(
        f"{CANNOT_GO_ON}: it declares {attribute}, which"
        " stored objects already have as an undeclared attribute. The activation of this release"
        " would reset their values. Give the new attribute another name"
    )


def _read_pieces(source: BinaryIO) -> Iterator[tuple[int, str, Data]]:
    while (head := read_up_to(source, _PIECE.size)) != _END:
        if len(head) < _PIECE.size:
            raise ValueError("the snapshot is incomplete")
        number, name_size, data_size = _PIECE.unpack(head)
        name = read_up_to(source, name_size)
        data = joined(read_parts(source, data_size))
        if len(name) < name_size or len(data) < data_size:
            raise ValueError("the snapshot is incomplete")
        yield number, name.decode(), data
