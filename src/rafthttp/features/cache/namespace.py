"""`Namespace`: keys that share one limit for their memory."""

from __future__ import annotations

from dataclasses import dataclass, field
from itertools import islice
from typing import Final

from rafthttp.features.cache.records import (
    NEVER,
    SIZE_BYTES_DEFAULT,
    VALUE_AT,
    cost_of,
    deadline_of,
    record_of,
    removal_time_of,
)
from rafthttp.raft.errors import EntryTooLargeError
from rafthttp.raft.support.object_graphs import discard
from rafthttp.state.expiring import Deadlines

_LOWERING_NS: Final = 3600 * 10**9
"""A limit falls only after no write has named it for so long. During a release that raises it, a
write of the earlier release would otherwise evict keys."""

_OLDEST_SHARE: Final = 64
"""`oldest` is filled with this part of all keys, and at least so many."""


@dataclass
class Namespace:
    """The keys of one namespace.

    Beyond its limit it drops expired keys of the earliest slot, and then the keys that were written
    longest ago. Reads are not in the log, so they cannot count.

    Attributes:
        size_bytes_max: the limit.
        asked_ns: when a write last named that limit.
        size_bytes: the sum of `cost_of` for all keys.
        evictions: how many keys the limit has removed before their time.
        records: by their keys, in the order of the last write.
        deadlines: of the keys that have one.
        oldest: the next keys to evict, in reverse order. To find the first key of `records`, Python
            skips all keys that were deleted before it. So many are looked up at once.
    """

    size_bytes_max: int = SIZE_BYTES_DEFAULT
    asked_ns: int = 0
    size_bytes: int = 0
    evictions: int = 0
    records: dict[str, bytes] = field(default_factory=dict)
    deadlines: Deadlines = field(default_factory=Deadlines)
    oldest: dict[str, None] = field(default_factory=dict)

    def ask_for_limit(self, size_bytes_max: int, now_ns: int) -> None:
        """Take the limit that a write names, unless other writes still name a higher one."""
        if size_bytes_max >= self.size_bytes_max or now_ns >= self.asked_ns + _LOWERING_NS:
            self.size_bytes_max, self.asked_ns = size_bytes_max, now_ns

    def find(self, key: str, now_ns: int) -> bytes | None:
        """Return the record of a key, unless it is missing or has expired."""
        record = self.records.get(key)
        return record if record is not None and deadline_of(record) > now_ns else None

    def write(self, items: list[tuple[str, bytes, int]], now_ns: int) -> None:
        """Store distinct keys with their values and deadlines, and evict others to make room.

        Raises:
            EntryTooLargeError: they alone exceed the limit. Nothing was changed.
        """
        size = sum([cost_of(key, len(value)) for key, value, until in items if until > now_ns])
        if size > self.size_bytes_max:
            raise EntryTooLargeError(
                f"the keys and values count as {size} bytes, and their namespace has room for"
                f" {self.size_bytes_max}; nothing was changed. Raise its size_max"
            )
        # After a limit was lowered, one command does not remove the whole excess: see `trim`.
        room = max(self.size_bytes_max, self.size_bytes) - size
        records = self.records
        for key, _, _ in items:
            if key in records:
                self.remove(key)
        while self.size_bytes > room:
            self._drop_one(now_ns)
        for key, value, deadline_ns in items:
            if deadline_ns > now_ns:
                records[key] = record = record_of(value, deadline_ns, now_ns)
                if deadline_ns != NEVER:
                    self.deadlines.add(key, removal_time_of(record))
        self.size_bytes += size

    def remove(self, key: str) -> int:
        """Remove a key that has a record, and return its deadline."""
        deadline_ns = deadline_of(record := self._pop(key))
        if deadline_ns != NEVER:
            self.deadlines.remove(key, removal_time_of(record))
        return deadline_ns

    def clear(self) -> None:
        """Remove all keys. This is quick, however many there are."""
        garbage = [self.records, self.deadlines, self.oldest]
        self.records, self.deadlines, self.oldest, self.size_bytes = {}, Deadlines(), {}, 0
        self.asked_ns = 0  # no key can be lost to a lower limit
        discard(garbage)

    def needs_trim(self, now_ns: int) -> bool:
        """Return whether keys have expired, or exceed a limit that was lowered."""
        return self.deadlines.has_due(now_ns) or self.size_bytes > self.size_bytes_max

    def trim(self, now_ns: int, count_max: int) -> int:
        """Remove some of those keys, and return how many."""
        count = 0
        while count < count_max and self.needs_trim(now_ns):
            self._drop_one(now_ns)
            count += 1
        if count and not self.records:
            self.records, self.oldest = {}, {}  # an emptied dictionary keeps its memory
        return count

    def _drop_one(self, now_ns: int) -> None:
        earliest = self.deadlines.peek()  # it may have expired before its slot has ended
        if earliest is not None and self.find(earliest, now_ns) is None:
            self._pop(self.deadlines.take())
            return
        if not self.oldest:
            count = max(len(self.records) // _OLDEST_SHARE, _OLDEST_SHARE)
            self.oldest = dict.fromkeys(reversed(list(islice(self.records, count))))
        key, _ = self.oldest.popitem()
        if self.remove(key) > now_ns:
            self.evictions += 1

    def _pop(self, key: str) -> bytes:
        record = self.records.pop(key)
        self.oldest.pop(key, None)
        self.size_bytes -= cost_of(key, len(record) - VALUE_AT)
        return record
