"""A log store that appends each change to one file, and its tests.

pytest examples/journal_store.py
"""

import os
import struct
from collections.abc import Mapping, Sequence
from pathlib import Path
from zlib import crc32

import msgpack

from rafthttp import StorageError
from rafthttp.raft import LogBatch, LogWrite, MemoryStore
from rafthttp.testing.stores import LogStoreTests

HEADER = struct.Struct("<II")  # size and checksum of a change


class JournalStore:
    """A log store in one file."""

    blocking = True  # the server calls it on a thread, because it waits for the disk

    def __init__(self, directory: Path) -> None:
        self._path = directory / "journal"
        self._memory = MemoryStore()
        self._failed = False
        size = self._load()
        self._file = self._path.open("ab", buffering=0)
        self._file.truncate(size)

    def set(self, values: Mapping[bytes, bytes | None]) -> None:
        self._change("write", [LogWrite(values)])

    def write(self, writes: Sequence[LogWrite]) -> None:
        self._change("write", writes)

    def delete_prefix(self, last: int) -> None:
        self._change("delete_prefix", last)

    def _change(self, method: str, argument: object) -> None:
        if self._failed:
            raise StorageError("an earlier write failed; restart the server")
        getattr(self._memory, method)(argument)  # raises ValueError if the argument is wrong
        change = msgpack.packb([method, argument])
        data = HEADER.pack(len(change), crc32(change)) + change
        try:
            if self._file.write(data) < len(data):
                raise OSError("the disk is full")
            os.fsync(self._file.fileno())
        except OSError as error:
            self._failed = True
            raise StorageError(f"cannot write {self._path}: {error}") from error

    def _load(self) -> int:
        """Repeat all changes in memory, and return where the last complete one ends."""
        data = self._path.read_bytes() if self._path.exists() else b""
        end = 0
        while end + HEADER.size <= len(data):
            size, checksum = HEADER.unpack_from(data, end)
            change = data[end + HEADER.size : end + HEADER.size + size]
            if len(change) < size:
                break  # the process was killed during this write, so it was never confirmed
            if crc32(change) != checksum:
                raise StorageError(f"{self._path} is damaged at byte {end}")
            method, argument = msgpack.unpackb(change)
            if method == "write":
                argument = [
                    LogWrite(values, truncate_from, tuple(LogBatch(*b) for b in batches), reset_to)
                    for values, truncate_from, batches, reset_to in argument
                ]
            getattr(self._memory, method)(argument)
            end += HEADER.size + size
        return end

    def get(self, key: bytes) -> bytes | None:
        return self._memory.get(key)

    def first_index(self) -> int:
        return self._memory.first_index()

    def last_index(self) -> int:
        return self._memory.last_index()

    def term_at(self, index: int) -> int:
        return self._memory.term_at(index)

    def term_runs(self, first: int, last: int) -> list[tuple[int, int]]:
        return self._memory.term_runs(first, last)

    def get_records(self, first: int, last: int, size_bytes_max: int) -> list[bytes]:
        return self._memory.get_records(first, last, size_bytes_max)

    def close(self) -> None:
        self._file.close()


class TestJournalStore(LogStoreTests):
    def open_store(self, directory: Path) -> JournalStore:
        return JournalStore(directory)
