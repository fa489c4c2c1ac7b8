"""`StoredState`: the application's active fields in a snapshot of any format, piece by piece.

A tree may refer to any earlier object. So a first pass finds the objects that must be kept.
"""

from __future__ import annotations

from collections.abc import Collection, Generator, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from itertools import groupby
from operator import itemgetter
from typing import Any, BinaryIO, Final

from rafthttp.admin.dump.names import PresentNames
from rafthttp.admin.dump.stored import StoredReader
from rafthttp.raft.errors import RaftHttpError, describe_error
from rafthttp.state.encoding.schema import Description, Schema, descriptions_in
from rafthttp.state.format1.unusual_values import decode_unusual
from rafthttp.state.replica.history import History
from rafthttp.state.replica.snapshots import (
    _CHECKED_MAGIC,
    _MAGIC,
    _OLD_MAGIC,
    _RESULTS_SIZE_BYTES,
    _TIME_SIZE_BYTES,
    read_pieces,
)
from rafthttp.state.sessions.snapshot import read_up_to
from rafthttp.state.values.annotations.descriptions import ClassDescription
from rafthttp.state.values.fields import _ITEMS
from rafthttp.state.values.large_trees import Data, unpack_in_steps

_APPLICATION: Final = 0
"""The number of its state machine. The library's comes before it in the snapshot."""
_BYTES_BEHIND_HISTORY: Final = {
    _OLD_MAGIC: 0,
    _MAGIC: _TIME_SIZE_BYTES,
    _CHECKED_MAGIC: _TIME_SIZE_BYTES + _RESULTS_SIZE_BYTES,
}
_SCHEMA_CLASSES: Final = {"Schema": ClassDescription("object", "Schema", {}, [], {})}


class UnreadableStateError(RaftHttpError):
    """A snapshot has no state that this release can show."""


@dataclass(slots=True)
class StoredField:
    """What the first pass has found of a field.

    Attributes:
        name: the present one, or None if the field was removed.
        key_classes: of the keys in all its pieces, if it is a dictionary. `object` stands for any.
        has_references: whether it has an object that was written before.
    """

    name: str | None
    key_classes: set[type] = field(default_factory=set)
    has_references: bool = False


class StoredState:
    """Reads a snapshot twice. It must be able to seek.

    Attributes:
        names: of the active release.
        fields: by their stored names, in the snapshot's order.
        shared: the ids of the objects that `values` has read, and that stand in several places.

    Raises:
        UnreadableStateError: also from `values`.
    """

    def __init__(self, source: BinaryIO) -> None:
        self._source = source
        self._active = Description(0, {}, {}, {})
        self._referred: set[int] = set()
        self.fields: dict[str, StoredField] = {}
        with _reading("the snapshot"):
            self._is_format_1 = _skip_head(source) == _OLD_MAGIC
            self._start = source.tell()
            if not self._is_format_1:
                self._read_description()
            self.names = PresentNames(self._active)
            for stored, data in self._pieces():
                self._survey(stored, data)
        self._reader = StoredReader(self._active.classes, self._referred)
        self.shared = self._reader.shared

    def values(self, chosen: Collection[str]) -> Iterator[tuple[str, Iterator[Any]]]:
        """Yield the stored name of each chosen field, with its value in one or more parts.

        Several parts are lists or dictionaries. Each is only valid until the next is asked for.
        """
        left = set(chosen)
        for stored, pieces in groupby(self._pieces(), itemgetter(0)):
            parts = self._parts(stored, map(itemgetter(1), pieces))
            if stored in left:
                left.remove(stored)
                yield stored, parts
            if not left:
                return
            if any(self.fields[later].has_references for later in left):
                for _ in parts:
                    pass

    def _parts(self, stored: str, pieces: Iterator[Data]) -> Iterator[Any]:
        whole = None
        for data in pieces:
            with _reading(f"the field {self.fields[stored].name or stored}"):
                value = _read_format_1(data) if self._is_format_1 else self._reader.read_piece(data)
            if id(value) in self.shared:
                whole = value
                continue
            yield value
            if type(value) in (list, dict):
                value.clear()
        if whole is not None:
            yield whole

    def _pieces(self) -> Iterator[tuple[str, Data]]:
        """Yield the active fields. A hold also stores them under other names."""
        self._source.seek(self._start)
        for number, stored, data in read_pieces(self._source):
            if number == _APPLICATION and (self._is_format_1 or stored in self._active.fields):
                yield stored, data

    def _read_description(self) -> None:
        reader = StoredReader(_SCHEMA_CLASSES, range(1 << 62))
        stored: dict[str, Any] = {}
        for number, name, data in read_pieces(self._source):
            if number == _APPLICATION:
                break
            if name == "schemas":
                stored = reader.read_piece(data)
        if stored:
            schemas = {
                prefix: Schema(**dict(zip(one.names, one.values, strict=True)))
                for prefix, one in stored.items()
            }
            self._active = descriptions_in(schemas)[""]

    def _survey(self, stored: str, data: Data) -> None:
        found = self.fields.setdefault(stored, StoredField(self.names.of_field(stored)))
        if self._is_format_1:
            value = _read_format_1(data)
            found.key_classes.update(map(type, value) if isinstance(value, dict) else ())
            return
        _, form, *trees = unpack_in_steps(data)
        if form == _ITEMS and trees[0] is not None:
            found.key_classes.update(map(type, trees[0]) if type(trees[0]) is list else [object])
        for number in _references_in(trees):
            found.has_references = True
            self._referred.add(number)


def _skip_head(source: BinaryIO) -> bytes:
    """Go to the first piece, and return the magic number."""
    magic = read_up_to(source, len(_MAGIC))
    if magic[:-1] == _MAGIC[:-1] and magic > _CHECKED_MAGIC:
        raise UnreadableStateError(
            f"the state has the format {magic[-1]} of a later raft-http. Use that version"
        )
    if magic not in _BYTES_BEHIND_HISTORY:
        raise UnreadableStateError(
            "the state is not that of a StateMachine. An FSM writes its own bytes, which only its"
            " method `restore` can read"
        )
    History.read(source)
    read_up_to(source, _BYTES_BEHIND_HISTORY[magic])
    return magic


def _read_format_1(data: Data) -> Any:
    return decode_unusual(bytes(data), Any)


def _references_in(tree: list[Any] | dict[Any, Any]) -> Iterator[int]:
    for part in tree.values() if isinstance(tree, dict) else tree:
        if type(part) is dict and type(part.get("")) is int:
            yield part[""]
        elif type(part) is dict or type(part) is list:
            yield from _references_in(part)


@contextmanager
def _reading(what: str) -> Generator[None]:
    try:
        yield
    except (UnreadableStateError, MemoryError):
        raise
    except Exception as error:
        raise UnreadableStateError(f"{what} cannot be read: {describe_error(error)}") from error
