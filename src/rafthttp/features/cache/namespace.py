"""`Namespace`: keys that share one limit for their memory."""

from __future__ import annotations

from dataclasses import dataclass, field
from itertools import filterfalse, islice
from typing import Final

from rafthttp.features.cache.records import (
    NEVER,
    SIZE_BYTES_DEFAULT,
    SMALL_SIZE_BYTES_MAX,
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

_SMALL_RECORD_MAX: Final = VALUE_AT + 1 + SMALL_SIZE_BYTES_MAX

_OLDEST_SHARE: Final = 64
"""`oldest` is filled with this part of all keys, and at least so many."""


@dataclass
class Namespace:
    """The keys of one namespace.

    Beyond its limit it drops expired keys of the earliest slot, and then the keys that were written
    longest ago. Reads are not in the log, so they cannot count.

    Under `BY_SIZE`, it evicts a small key only while small keys take more than half of the limit,
    and otherwise a large one. So no flood of one kind displaces the other.

    Attributes:
        size_bytes_max: the limit.
        asked_ns: when a write last named that limit.
        size_bytes: the sum of `cost_of` for all keys.
        evictions: how many keys the limit has removed before their time.
        records: by their keys, in the order of the last write.
        deadlines: of the keys that have one.
        oldest: the next keys to evict, in reverse order. To find the first key of `records`, Python
            skips all keys that were deleted before it. So many are looked up at once.
            Under `BY_SIZE`, it has only small keys.
        is_by_size: whether `sort_by_size` was called. Until then, all below have their defaults.
        large: the large keys, in the order of the last write.
        large_bytes: their part of `size_bytes`.
        oldest_large: the same as `oldest`, for them.
        written_ns: the time of the last change.
        pool: see `pools.py`; empty for none.
    """

    size_bytes_max: int = SIZE_BYTES_DEFAULT
    asked_ns: int = 0
    size_bytes: int = 0
    evictions: int = 0
    records: dict[str, bytes] = field(default_factory=dict)
    deadlines: Deadlines = field(default_factory=Deadlines)
    oldest: dict[str, None] = field(default_factory=dict)
    is_by_size: bool = False
    large: dict[str, None] = field(default_factory=dict)
    large_bytes: int = 0
    oldest_large: dict[str, None] = field(default_factory=dict)
    written_ns: int = 0
    pool: str = ""

    def sort_by_size(self) -> None:
        """Go on with the rules of `BY_SIZE`. This looks at each key once, and removes none."""
        self.is_by_size, self.oldest = True, {}
        for key, record in self.records.items():
            if len(record) > _SMALL_RECORD_MAX:
                self._add_large(key, record)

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
            EntryTooLargeError: they alone exceed the limit, or the room for large keys. Nothing
                was changed.
        """
        size = sum([cost_of(key, len(value)) for key, value, until in items if until > now_ns])
        if size > self.size_bytes_max:
            raise EntryTooLargeError(
                f"the keys and values count as {size} bytes, and their namespace has room for"
                f" {self.size_bytes_max}; nothing was changed. Raise its size_max"
            )
        large_size = self._large_size(items, now_ns) if size > SMALL_SIZE_BYTES_MAX else 0
        # After a limit was lowered, one command does not remove the whole excess: see `trim`.
        room = max(self.size_bytes_max, self.size_bytes) - size
        records = self.records
        for key, _, _ in items:
            if key in records:
                self.remove(key)
        while self.size_bytes > room:
            self._drop_one(now_ns, size - large_size)
        for key, value, deadline_ns in items:
            if deadline_ns > now_ns:
                records[key] = record = record_of(value, deadline_ns, now_ns)
                if large_size and len(record) > _SMALL_RECORD_MAX:
                    self._add_large(key, record)
                if deadline_ns != NEVER:
                    self.deadlines.add(key, removal_time_of(record))
        self.size_bytes += size

    def _large_size(self, items: list[tuple[str, bytes, int]], now_ns: int) -> int:
        """Return what the large keys of a write count, unless small ones would have to yield."""
        if not self.is_by_size:
            return 0
        size, small = 0, self.bytes_of(False)
        for key, value, until in items:
            if until > now_ns:
                cost = cost_of(key, len(value))
                if VALUE_AT + len(value) > _SMALL_RECORD_MAX:
                    size += cost
                else:
                    small += cost
        if size > (limit := self.size_bytes_max) // 2:
            for key, _, _ in items:
                if key in self.records and key not in self.large:
                    small -= cost_of(key, len(self.records[key]) - VALUE_AT)
            if size > (room := limit - min(small, limit // 2)):
                raise EntryTooLargeError(
                    f"the large values count as {size} bytes, and beside its small keys their"
                    f" namespace has room for {room}; nothing was changed. Raise its size_max"
                )
        return size

    def _add_large(self, key: str, record: bytes) -> None:
        self.large[key] = None
        self.large_bytes += cost_of(key, len(record) - VALUE_AT)

    def remove(self, key: str) -> int:
        """Remove a key that has a record, and return its deadline."""
        deadline_ns = deadline_of(record := self._pop(key))
        if deadline_ns != NEVER:
            self.deadlines.remove(key, removal_time_of(record))
        return deadline_ns

    def clear(self) -> None:
        """Remove all keys. This is quick, however many there are."""
        garbage = [self.records, self.deadlines, self.oldest, self.large]
        self.large, self.oldest_large, self.large_bytes = {}, {}, 0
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
            self.large, self.oldest_large = {}, {}
        return count

    def _drop_one(self, now_ns: int, coming_small_bytes: int = 0) -> None:
        earliest = self.deadlines.peek()  # it may have expired before its slot has ended
        if earliest is not None and self.find(earliest, now_ns) is None:
            self._pop(self.deadlines.take())
            return
        small = self.bytes_of(False)
        is_beyond_half = small > 0 and small + coming_small_bytes > self.size_bytes_max // 2
        self.evict(self.oldest_of(bool(self.large) and not is_beyond_half), now_ns)

    def bytes_of(self, is_large: bool) -> int:
        """Return how much the large or the small keys count."""
        return self.large_bytes if is_large else self.size_bytes - self.large_bytes

    def oldest_of(self, is_large: bool) -> str:
        """Return the large or the small key that was written longest ago. There must be one."""
        oldest = self.oldest_large if is_large else self.oldest
        if not oldest:
            count = max(
                len(self.large if is_large else self.records) // _OLDEST_SHARE, _OLDEST_SHARE
            )
            keys = self.large if is_large else filterfalse(self.large.__contains__, self.records)
            oldest = dict.fromkeys(reversed(list(islice(keys, count))))
            if is_large:
                self.oldest_large = oldest
            else:
                self.oldest = oldest
        key, _ = oldest.popitem()  # unlike `reversed`, it skips deleted keys only once
        oldest[key] = None
        return key

    def evict(self, key: str, now_ns: int) -> int:
        """Remove a key for the sake of a limit, and return how much it counted."""
        before = self.size_bytes
        if self.remove(key) > now_ns:
            self.evictions += 1
        return before - self.size_bytes

    def _pop(self, key: str) -> bytes:
        record = self.records.pop(key)
        self.oldest.pop(key, None)
        self.size_bytes -= (cost := cost_of(key, len(record) - VALUE_AT))
        if len(record) > _SMALL_RECORD_MAX and self.is_by_size:
            del self.large[key]
            self.oldest_large.pop(key, None)
            self.large_bytes -= cost
        return record
