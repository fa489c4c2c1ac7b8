"""Take checksums of the fields of a state, within a budget.

The checksums are those by which members compare their copies, so they cover only what is stored.
Their work is counted in values and not in time, so that a test gives the same result at any load.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any, Final

from rafthttp.state.values.checksums import (
    Checksums,
    Opened,
    filled_entries,
    grows_by_reads,
    opened,
)
from rafthttp.state.values.table import ClassTable

_OBJECT_WORK: Final = 25
"""The work to open an object, where a scalar counts as 1."""
_CHARACTERS_PER_WORK: Final = 256
_WORK_MAX: Final = 500_000
"""A field that needs more for one checksum is not watched."""
_FIRST_WORK: Final = 20_000
"""A `Budget` begins with this."""


@dataclass
class Budget:
    """The work that checksums may still take. The last one may overdraw it."""

    work: int = _FIRST_WORK


class _TooLargeError(Exception):
    """A checksum would take too long."""


class _CountedChecksums(Checksums):
    """Counts its work, and leaves out the empty entries that reads add to a `defaultdict`."""

    def __init__(self, table: ClassTable) -> None:
        super().__init__(table)
        self.work = 0

    def _open(self, value: Any) -> Opened:
        label, keys, items = opened(self._table, value)
        if type(value) is set:  # no snapshot takes it, but a test without snapshots may have one
            items = value
        self.work += _OBJECT_WORK + len(items) + len(keys or ())
        if self.work > _WORK_MAX:
            raise _TooLargeError
        characters = sum(len(item) for item in items if type(item) in (str, bytes))
        self.work += characters // _CHARACTERS_PER_WORK
        if grows_by_reads(self._table, value, is_checked=True):
            return label, *filled_entries(self._table, value, len(value))
        return label, keys, items


class WatchedField:
    """One field of one copy of the state, during one test.

    Attributes:
        for_commands: pays for the checksums that follow commands.
        for_reads: pays for those that precede reads, so that many commands do not use them up.
        checksum: of the value as the last command has left it, or None if that is unknown.
    """

    def __init__(self) -> None:
        self.for_commands = Budget()
        self.for_reads = Budget()
        self.checksum: int | None = None


def take_checksum(table: ClassTable, value: Any, budget: Budget) -> int | None:
    """Return the checksum of a value, or None if it cannot be taken."""
    checksums = _CountedChecksums(table)
    try:
        return checksums.of([value])
    except Exception:  # noqa: BLE001 - whatever the state holds, no test may fail by this
        return None
    finally:
        budget.work -= checksums.work
