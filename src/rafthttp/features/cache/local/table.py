"""A table of records in shared memory, which one member writes and its host's processes read.

    head      end of the lease, horizon, epoch, end of the records, checksum
    buckets   four tags, then for each the position, size and checksum of a record
    records   each begins with `name_of` its key; nothing follows if the key is missing

It may lose any record. No process takes a lock: what is torn fails its checksum, and is a miss.
Tags and checksums begin with the epoch, so a new epoch empties the table at once. That also happens
when it is full.

A removal must be visible before the member acknowledges it, or publishes a lease or a value that
follows it. The log's write lies between, with the locks of its thread. A reader computes a bucket's
address from the head, so even a processor with weak ordering reads the head first.
"""

from __future__ import annotations

import mmap
import struct
from collections.abc import Iterable
from typing import Final, TypeAlias
from zlib import crc32

from rafthttp.features.cache.local.memory import SealedMemory
from rafthttp.features.cache.records import NEVER, deadline_of
from rafthttp.raft.runtime.clock import boot_ns

LAYOUT: Final = 1
"""Raise it with any change: a worker may be of another release than its member."""
SIZE_BYTES: Final = 64 << 20
RECORD_BYTES_MAX: Final = 1 << 20
"""Of one record, and of those of one read."""
READ_KEYS_MAX: Final = 256
"""The member adds so many keys within a few milliseconds, and still acknowledges in time."""

_HEAD: Final = struct.Struct("<QQII")
_HEAD_BYTES: Final = _HEAD.size + 4
_WHOLE: Final = 0x2144DF1C
"""The CRC-32 of any bytes that end with their own."""
_WAYS: Final = 4
_BUCKET: Final = struct.Struct(f"<{4 * _WAYS}I")
_BUCKET_BYTES: Final = _BUCKET.size
_BUCKETS: Final = 1 << 16
_RECORDS_AT: Final = (1 + _BUCKETS) * _BUCKET_BYTES

Memory: TypeAlias = mmap.mmap | bytes
NO_TABLE: Final = bytes(_HEAD_BYTES)


def name_of(namespace: str, key: str) -> bytes:
    """Encode a key, so that no encoding is a prefix of another."""
    return f"{len(namespace)}:{namespace}{len(key)}:{key}".encode()


def find(memory: Memory, namespace: str, keys: Iterable[str]) -> list[bytes | None] | None:
    """Return each key's record (None if it does not exist), or None if the table cannot answer."""
    head = memory[:_HEAD_BYTES]
    ends_ns, horizon_ns, epoch, end = _HEAD.unpack_from(head)
    if boot_ns() >= ends_ns or crc32(head) != _WHOLE:
        return None
    found: list[bytes | None] = []
    size = 0
    for key in keys:
        record = _record(memory, name_of(namespace, key), epoch, end)
        if record is None or (record and deadline_of(record) <= horizon_ns):
            return None
        if (size := size + len(record)) > RECORD_BYTES_MAX:
            return None
        found.append(record or None)
    return found


def has_lease(memory: Memory) -> bool:
    """Return whether the table may be read now."""
    return find(memory, "", ()) is not None


def _record(memory: Memory, name: bytes, epoch: int, end: int) -> bytes | None:
    """Return a record that was there when the head was read. So those of one call fit together."""
    tag = crc32(name, epoch)
    bucket = _BUCKET.unpack_from(memory, (1 + tag % _BUCKETS) * _BUCKET_BYTES)
    if tag not in bucket[:_WAYS]:
        return None
    at, size, checksum = bucket[_WAYS + bucket.index(tag) :: _WAYS]
    if at + size > end:
        return None
    data = memory[at : at + size]
    return data[len(name) :] if crc32(data, epoch) == checksum and data.startswith(name) else None


class Table:
    """The member's side.

    Attributes:
        descriptor: see `SealedMemory`.
        failure: likewise.
        memory: for `find`.

    Raises:
        OSError: the process may map no more memory.
    """

    def __init__(self) -> None:
        self._sealed = SealedMemory(SIZE_BYTES)
        self.failure = self._sealed.failure
        self.descriptor, self.memory = self._sealed.descriptor, self._sealed.mapping
        self._ends_ns = self._horizon_ns = self._epoch = 0
        self._end = _RECORDS_AT

    @property
    def used_bytes(self) -> int:
        """The size of the buckets, and of the records since the table was last emptied."""
        return self._end

    def publish(self, ends_ns: int, horizon_ns: int) -> None:
        """Let the table be read until a time of `boot_ns`, for keys that outlast the horizon."""
        self._ends_ns, self._horizon_ns = ends_ns, min(horizon_ns, NEVER)
        self._write_head()

    def raise_horizon(self, time_ns: int) -> None:
        """Serve no key that expires by this time."""
        if time_ns > self._horizon_ns:
            self.publish(self._ends_ns, time_ns)

    def add(self, name: bytes, record: bytes) -> None:
        """Add the record of a key, or no bytes for a missing key, unless it is too large."""
        size = len(name) + len(record)
        if size > RECORD_BYTES_MAX or _record(self.memory, name, self._epoch, self._end) == record:
            return
        if self._end + size > SIZE_BYTES:
            self.clear()
        at, data = self._end, name + record
        self._end += size
        self.memory[at : self._end] = data
        self._replace(name, (at, size, crc32(data, self._epoch)))
        self._write_head()

    def remove(self, name: bytes) -> None:
        """Remove a key, if the table has it."""
        self._replace(name, None)

    def clear(self) -> None:
        """Remove all keys."""
        self._epoch, self._end = (self._epoch + 1) % (1 << 32), _RECORDS_AT
        self._write_head()

    def close(self) -> None:
        """End the lease. Nothing may be changed afterwards."""
        self.publish(0, 0)
        self._sealed.close()

    def _replace(self, name: bytes, place: tuple[int, int, int] | None) -> None:
        """Rewrite the bucket of a key. A full one loses its oldest record."""
        tag = crc32(name, self._epoch)
        at = (1 + tag % _BUCKETS) * _BUCKET_BYTES
        old = _BUCKET.unpack_from(self.memory, at)
        if place is None and tag not in old[:_WAYS]:
            return
        slots = [old[way::_WAYS] for way in range(_WAYS) if old[way] != tag]
        if place is not None:
            slots.insert(0, (tag, *place))
        new = [0] * len(old)
        for way, slot in enumerate(slots[:_WAYS]):
            new[way::_WAYS] = slot
        self.memory[at : at + _BUCKET_BYTES] = _BUCKET.pack(*new)

    def _write_head(self) -> None:
        head = _HEAD.pack(self._ends_ns, self._horizon_ns, self._epoch, self._end)
        self.memory[:_HEAD_BYTES] = head + crc32(head).to_bytes(4, "little")
