"""`measure`: a checksum and a size that stand for values which a command stores as bytes.

The bytes keep the values exactly: with shared objects, `model_fields_set`, and what reads have
added to a `defaultdict`. Equal copies may differ in all of these. So they are compared by the
checksum, and limits count the size. A change of either needs a higher `ClusterState.version`.
"""

from __future__ import annotations

from collections.abc import Collection
from datetime import datetime, timedelta
from typing import Any, Final, NamedTuple
from zlib import crc32

from rafthttp.state.values.checksums import (
    Checksums,
    Opened,
    as_compared,
    filled_entries,
    grows_by_reads,
    opened,
)
from rafthttp.state.values.custom import dump_field
from rafthttp.state.values.packing import SCALARS, RefusedError, pack
from rafthttp.state.values.table import Table
from rafthttp.state.values.writer import Writer

SIZE_BYTES_MAX: Final = 32 << 20
"""No value counts as more. With shared objects, each level could double the size."""

_TIMESTAMP_SIZE_BYTES: Final = 10
"""Of a datetime in UTC, as msgpack has it."""


class Measure(NamedTuple):
    """What is the same on all copies whose values are equal.

    Attributes:
        checksum: of the values.
        size_bytes: about that of their bytes if no object were shared. Of equal objects that lead
            to a cycle, only one counts.
    """

    checksum: int
    size_bytes: int


def measure(table: Table, values: list[Any]) -> Measure:
    """Return the measure of values that a `Writer` accepts. The table is `Rules.compared`."""
    return _Measurer(table).measure(values)


class _Measurer(Checksums):
    """Notes the size of each object while it takes one checksum."""

    def __init__(self, table: Table) -> None:
        super().__init__(table)
        self._contents: dict[int, tuple[int, list[int]]] = {}
        """By the id of an object: its size without the objects in it, and the ids of those."""
        self._sizes: dict[int, int] = {}

    def measure(self, values: list[Any]) -> Measure:
        cyclic = self._read(values)
        checksum = self._checksum(values, cyclic)
        for key in self._known:  # each object follows those that it holds
            self._sizes[key] = self._size(key)
        if not cyclic:
            return Measure(checksum, self._sizes[id(values)])
        distinct = {(crc32(pack(one.tree)), self._size(key)) for key, one in cyclic.items()}
        return Measure(checksum, min(sum(size for _, size in distinct), SIZE_BYTES_MAX))

    def _size(self, key: int) -> int:
        size_bytes, inner_keys = self._contents[key]
        for inner_key in inner_keys:
            size_bytes += self._sizes.get(inner_key, 1)  # one that leads to a cycle counts apart
        return min(size_bytes, SIZE_BYTES_MAX)

    def _open(self, value: Any) -> Opened:
        table = self._table
        label, keys, items = opened(table, value)
        if grows_by_reads(table, value):
            keys, items = filled_entries(table, value, len(value))
        elif (record := table.record_of(type(value))) is not None and record.custom:
            items = [
                self._as_written(record.kind, name, item) if name in record.custom else item
                for name, item in zip(label[1], items, strict=True)
            ]
        if isinstance(value, datetime) and value.utcoffset() == timedelta(0):
            self._contents[id(value)] = _TIMESTAMP_SIZE_BYTES, []
        else:
            self._contents[id(value)] = self._content(label, [*(keys or ()), *items])
        return label, keys, items

    def _content(self, label: Any, values: Collection[Any]) -> tuple[int, list[int]]:
        if self._table.is_tolerant:
            values = [as_compared(self._table, value) for value in values]
        scalars = [value for value in values if type(value) in SCALARS]
        if label[0] not in (".list", ".dict"):  # msgpack needs no name for these
            scalars.append(label)
        return len(pack(scalars)), [id(value) for value in values if type(value) not in SCALARS]

    def _as_written(self, model: type, name: str, value: Any) -> Any:
        """Return the value of a model's field, or its JSON if only pydantic can write it."""
        writer = Writer(self._table)
        writer.is_tolerant = False
        try:
            writer.tree(value)
        except RefusedError:
            return dump_field(model, name, value) or value
        return value
