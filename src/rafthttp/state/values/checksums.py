"""`Checksums`: equal for equal values on every copy of the state.

They do not depend on which objects are shared. A constant of the program is one object on a live
copy, but two on a copy that was restored and has used the constant again.
"""

from __future__ import annotations

import sys
from collections import defaultdict
from collections.abc import Collection
from datetime import tzinfo
from itertools import islice
from typing import Any, Final
from zlib import crc32

from rafthttp.state.values.library import Box, keys_and_items
from rafthttp.state.values.packing import DEPTH_MAX, SCALARS, pack
from rafthttp.state.values.reader import load
from rafthttp.state.values.records import ABSENT, GIVEN
from rafthttp.state.values.stand_ins import stand_in
from rafthttp.state.values.table import Table
from rafthttp.state.values.writer import leave_out_new, leave_out_new_items

_BYTES_PER_WORK: Final = 512
"""So many bytes of text count as much work as one value."""

_NEWEST_ITEMS: Final = 8
_NEWEST_SIZE_MAX: Final = 4 << 10
_NEWEST_WORK_MAX: Final = 400
"""Values in the sample of one field: a fraction of a millisecond."""


class TooLargeError(Exception):
    """A value needs more work than `Checksums.work_max`."""


def whole_as_int(value: Any) -> Any:
    """Return 5 for 5.0, and any other value as it is."""
    return int(value) if type(value) is float and value.is_integer() else value


def opened(table: Table, value: Any) -> tuple[Any, Collection[Any] | None, Collection[Any]]:
    """Return a plain label of a value, its keys if it has any, and the values in it."""
    kind = type(value)
    if kind in SCALARS:
        return whole_as_int(value) if table.is_tolerant else value, None, ()
    try:
        if table.is_tolerant and isinstance(value, tzinfo) and value.utcoffset(None) is not None:
            return "offset", None, [value.utcoffset(None)]
        record = table.records.get(kind)
        if record is not None:
            attributes = record.attributes(value)
            for name in attributes.pop(ABSENT, "").split():  # as a reader may have filled it in
                if name in table.defaults[kind]:
                    attributes[name] = load(table.own, table.defaults[kind][name])
            if kind in table.new_parts:
                leave_out_new(table, kind, attributes)
            given = attributes.pop(GIVEN, None)
            given = None if table.compares_copies else given
            names = sorted(attributes)
            return [table.names[kind], names, given], None, [attributes[name] for name in names]
        if kind is defaultdict:
            factory = getattr(value.default_factory, "__origin__", value.default_factory)
            is_named = isinstance(factory, type) and table.has(factory)
            if table.is_tolerant and factory is not None and not is_named:
                return opened(table, stand_in(value))
            return [table.factory_name(factory) if is_named else None], *keys_and_items(value)
        row = table.row(kind)
        if isinstance(row, Box):
            return [row.name, row.settings(value)], *keys_and_items(value)
        parts = list(row.parts(value))
        leave_out_new_items(table, value, parts)
    except MemoryError:
        raise
    except Exception:  # noqa: BLE001 - a snapshot reports it, unless the field is filled again
        equal = stand_in(value) if table.is_tolerant else None
        if equal is not None:
            return opened(table, equal)
        return ("?", *keys_and_items(value)) if isinstance(value, dict) else ("?", None, ())
    return row.name, None, parts


class Checksums:
    """Takes checksums of values that do not change meanwhile. It reads each object once.

    Attributes:
        work: about how many values were read.
        work_max: `TooLargeError` is raised beyond this work, unless `is_tangled`.
        is_tangled: whether a cycle or one of `large` was met. The parts of such a value lead to
            the whole again, so it is no use to take their checksums one by one.
        large: ids of objects that are known to be too large.
    """

    def __init__(self, table: Table) -> None:
        self.work = 0
        self.work_max = sys.maxsize
        self.is_tangled = False
        self.large: Collection[int] = ()
        self._table = table
        self._known: dict[int, tuple[Any, int | None]] = {}

    def of(self, value: Any) -> int:
        """Return the checksum of a value."""
        return crc32(pack(self.parts([value], DEPTH_MAX)))

    def parts(self, values: list[Any], left: int = DEPTH_MAX) -> list[Any]:
        """Replace each value in a list, unless it is a scalar, by its checksum in a list."""
        self.work += len(values)
        for at, value in enumerate(values):
            kind = type(value)
            if kind is str or kind is bytes:
                self.work += len(value) // _BYTES_PER_WORK
            elif kind not in SCALARS:
                is_scalar = self._table.is_tolerant and isinstance(value, str | bytes | int | float)
                if is_scalar and not self._table.has(kind):
                    values[at] = whole_as_int(stand_in(value))
                else:
                    values[at] = [self._checksum(value, left)]
            elif kind is float and self._table.is_tolerant:
                values[at] = whole_as_int(value)
        if self.work > self.work_max and not self.is_tangled:
            raise TooLargeError
        return values

    def _checksum(self, value: Any, left: int) -> int | None:
        known = self._known.get(id(value))
        if known is not None:
            self.is_tangled = self.is_tangled or known[1] is None
            return known[1]
        if left < 0:
            return None
        label, keys, items = opened(self._table, value)
        self.is_tangled = self.is_tangled or id(value) in self.large
        if self.work + len(items) > self.work_max and not self.is_tangled:
            raise TooLargeError
        self._known[id(value)] = (value, None)
        keys = None if keys is None else self.parts(list(keys), left - 1)
        checksum = crc32(pack([label, keys, self.parts(list(items), left - 1)]))
        self._known[id(value)] = (value, checksum)
        return checksum


def newest_items(table: Table, value: Any) -> bytes:
    """Encode the last items of a value and of the values in it, with a bounded amount of work."""
    waiting, sample = [value], list[Any]()
    for one in islice(waiting, _NEWEST_WORK_MAX):
        label, keys, items = opened(table, one)
        sample += (label[:_NEWEST_SIZE_MAX] if type(one) in (str, bytes) else label, len(items))
        is_record = type(one) in table.records
        for part in (keys or (), items):
            newest: Any = part
            waiting += newest if is_record else islice(reversed(newest), _NEWEST_ITEMS)
    return pack(sample)
