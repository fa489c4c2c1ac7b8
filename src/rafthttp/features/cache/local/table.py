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
from typing import Final, NamedTuple, TypeAlias
from zlib import crc32

from rafthttp.features.cache.local.memory import SealedMemory
from rafthttp.features.cache.records import NEVER, deadline_of
from rafthttp.raft.runtime.clock import boot_ns

LAYOUT: Final = 1
"""Raise this with any change of layout: a worker may be of another release than its member."""
SIZE_BYTES: Final = 64 << 20
RECORD_BYTES_MAX: Final = 1 << 20
"""This limits the size of one record, and the total size of the records of one read."""
READ_KEYS_MAX: Final = 256
"""The member adds this many keys within a few milliseconds, and still acknowledges in time."""

_HEAD: Final = struct.Struct("<QQII")
_CHECKSUM_BYTES: Final = 4
_HEAD_BYTES: Final = _HEAD.size + _CHECKSUM_BYTES
_EPOCHS: Final = 1 << 32
_CRC_RESIDUE: Final = 0x2144DF1C
"""Any bytes that are followed by their own CRC-32 have this CRC-32 as a whole."""
_WAYS: Final = 4
"""A bucket has this many slots. It stores their tags, then offsets, sizes and checksums."""
_BUCKET: Final = struct.Struct(f"<{4 * _WAYS}I")
_BUCKET_BYTES: Final = _BUCKET.size
_BUCKETS: Final = 1 << 16
_RECORDS_AT: Final = (1 + _BUCKETS) * _BUCKET_BYTES

Memory: TypeAlias = mmap.mmap | bytes
NO_TABLE: Final = bytes(_HEAD_BYTES)


class _RecordLocation(NamedTuple):
    """A bucket stores these numbers beside the tag of a record."""

    offset: int
    size: int
    checksum: int


def name_of(namespace: str, key: str) -> bytes:
    """Encode a key, so that no encoding is a prefix of another."""
    return f"{len(namespace)}:{namespace}{len(key)}:{key}".encode()


def find(memory: Memory, namespace: str, keys: Iterable[str]) -> list[bytes | None] | None:
    """Return each key's record (None if it does not exist), or None if the table cannot answer.

    It cannot answer if the lease has ended, if the member is rewriting the head, if it lacks a key,
    if a key expires by `horizon_ns`, or if the records are too large together.
    """
    head = memory[:_HEAD_BYTES]
    ends_ns, horizon_ns, epoch, end = _HEAD.unpack_from(head)
    if boot_ns() >= ends_ns or crc32(head) != _CRC_RESIDUE:
        return None
    records: list[bytes | None] = []
    size = 0
    for key in keys:
        record = _read_record(memory, name_of(namespace, key), epoch, end)
        if record is None or (record and deadline_of(record) <= horizon_ns):
            return None
        size += len(record)
        if size > RECORD_BYTES_MAX:
            return None
        records.append(record or None)
    return records


def has_lease(memory: Memory) -> bool:
    """Return whether the table may be read now."""
    return find(memory, "", ()) is not None


def _read_record(memory: Memory, name: bytes, epoch: int, end: int) -> bytes | None:
    """Return a key's record, no bytes if the key does not exist, or None on a miss.

    `epoch` and `end` come from the head. A record that was added after the head was read is a
    miss, so all records of one read existed at the same time.
    """
    tag = crc32(name, epoch)
    # The head takes the place of bucket 0. The fields of one slot lie `_WAYS` numbers apart.
    bucket = _BUCKET.unpack_from(memory, (1 + tag % _BUCKETS) * _BUCKET_BYTES)
    if tag not in bucket[:_WAYS]:
        return None
    offset, size, checksum = bucket[_WAYS + bucket.index(tag) :: _WAYS]
    if offset + size > end:
        return None
    data = memory[offset : offset + size]
    return data[len(name) :] if crc32(data, epoch) == checksum and data.startswith(name) else None


class Table:
    """Writes the shared table. Only the member has this object.

    Attributes:
        descriptor: Other processes map the table through this file, if there is one.
        failure: This text says why there is no descriptor.
        memory: `find` reads this mapping.

    Raises:
        OSError: the process may map no more memory.
    """

    def __init__(self) -> None:
        self._sealed = SealedMemory(SIZE_BYTES)
        self.failure = self._sealed.failure
        self.descriptor = self._sealed.descriptor
        self.memory = self._sealed.mapping
        self._ends_ns = 0
        """The lease ends at this time of `boot_ns`. After that, readers find nothing."""
        self._horizon_ns = 0
        """A key that expires by this time is not served."""
        self._epoch = 0
        """This seeds the checksums, so a change of it invalidates all records."""
        self._end = _RECORDS_AT
        """The next record is written at this offset."""

    @property
    def used_bytes(self) -> int:
        """The size of the buckets, and of the records since the table was last emptied."""
        return self._end

    def publish(self, ends_ns: int, horizon_ns: int) -> None:
        """Let the table be read until `ends_ns`, a time of `boot_ns`. Zero ends the lease.

        A key that expires by `horizon_ns`, a time of the cache's clock, is not served.
        """
        self._ends_ns = ends_ns
        self._horizon_ns = min(horizon_ns, NEVER)
        self._write_head()

    def raise_horizon(self, time_ns: int) -> None:
        """Serve no key that expires by this time."""
        if time_ns > self._horizon_ns:
            self.publish(self._ends_ns, time_ns)

    def add(self, name: bytes, record: bytes) -> None:
        """Add the record of a key, or no bytes for a missing key, unless it is too large."""
        size = len(name) + len(record)
        if (
            size > RECORD_BYTES_MAX
            or _read_record(self.memory, name, self._epoch, self._end) == record
        ):
            return
        if self._end + size > SIZE_BYTES:
            self.clear()
        offset = self._end
        data = name + record
        self._end += size
        self.memory[offset : self._end] = data
        self._rewrite_bucket(name, _RecordLocation(offset, size, crc32(data, self._epoch)))
        self._write_head()

    def remove(self, name: bytes) -> None:
        """Remove a key, if the table has it."""
        self._rewrite_bucket(name, None)

    def clear(self) -> None:
        """Remove all keys at once: the epoch seeds every checksum, so old records fail theirs."""
        self._epoch = (self._epoch + 1) % _EPOCHS
        self._end = _RECORDS_AT
        self._write_head()

    def close(self) -> None:
        """End the lease. Nothing may be changed afterwards."""
        self.publish(0, 0)
        self._sealed.close()

    def _rewrite_bucket(self, name: bytes, location: _RecordLocation | None) -> None:
        """Point a key to a record, or remove it with None. A full bucket evicts its oldest key."""
        tag = crc32(name, self._epoch)
        offset = (1 + tag % _BUCKETS) * _BUCKET_BYTES
        old_bucket = _BUCKET.unpack_from(self.memory, offset)
        if location is None and tag not in old_bucket[:_WAYS]:
            return
        slots = [old_bucket[way::_WAYS] for way in range(_WAYS) if old_bucket[way] != tag]
        if location is not None:
            slots.insert(0, (tag, *location))
        new_bucket = [0] * len(old_bucket)
        for way, slot in enumerate(slots[:_WAYS]):
            new_bucket[way::_WAYS] = slot
        self.memory[offset : offset + _BUCKET_BYTES] = _BUCKET.pack(*new_bucket)

    def _write_head(self) -> None:
        """Write the table's header, with a checksum by which readers detect a half-written one."""
        head = _HEAD.pack(self._ends_ns, self._horizon_ns, self._epoch, self._end)
        self.memory[:_HEAD_BYTES] = head + crc32(head).to_bytes(_CHECKSUM_BYTES, "little")
