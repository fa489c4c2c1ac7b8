"""The file `starting`: locked while a member starts, it then says how that has ended."""

from __future__ import annotations

import io
import os
import time
from contextlib import suppress
from pathlib import Path
from typing import Final

import msgspec

from rafthttp.node.workers.forks import keep_from_children
from rafthttp.raft.storage.private_files import open_file
from rafthttp.raft.storage.system import lock_file, read_start, write_at

_REASON_LENGTH_MAX: Final = 4000
_FILE_BYTES_MAX: Final = 1 << 16


class Attempt(msgspec.Struct, frozen=True):
    """The latest start of a member. Times are seconds since 1970.

    Attributes:
        began: when a worker started the process.
        number: 1, plus the attempts just before it whose process ended without a word.
        ended: when the member began to serve or gave up; None if it has done neither.
        reason: why it gave up.
    """

    began: float = 0.0
    number: int = 1
    ended: float | None = None
    reason: str | None = None


class Starting:
    """The locked file. The lock ends when all processes that have it have closed it."""

    def __init__(self, descriptor: int) -> None:
        self._file = keep_from_children(io.FileIO(descriptor, "r+"))

    @classmethod
    def lock(cls, path: Path) -> Starting | None:
        """Lock the file. Return None if it is locked, or if its directory has just been removed."""
        try:
            starting = cls(open_file(path, os.O_RDWR | os.O_CREAT))
        except FileNotFoundError:
            return None
        is_locked = False
        try:
            with suppress(BlockingIOError, FileNotFoundError):
                lock_file(starting.fileno())
                is_locked = os.path.samestat(os.fstat(starting.fileno()), path.stat())
        finally:
            if not is_locked:
                starting.close()
        return starting if is_locked else None

    def fileno(self) -> int:
        """Return the descriptor."""
        return self._file.fileno()

    def read(self) -> Attempt:
        """Return the latest attempt, or one from 1970."""
        try:
            return msgspec.json.decode(read_start(self.fileno(), _FILE_BYTES_MAX), type=Attempt)
        except (msgspec.MsgspecError, UnicodeError):
            return Attempt()

    def write(self, attempt: Attempt) -> None:
        """Replace the content."""
        data = msgspec.json.encode(attempt) + b"\n"
        os.ftruncate(self.fileno(), write_at(self.fileno(), data, 0))

    def end(self, reason: str | None = None) -> None:
        """Note that the member serves, or why it does not, and close. A second call is ignored."""
        if self._file.closed:
            return
        if reason is not None:
            reason = reason[:_REASON_LENGTH_MAX].encode("utf-8", "backslashreplace").decode()
        with suppress(OSError):  # the disk is full
            self.write(msgspec.structs.replace(self.read(), ended=time.time(), reason=reason))
        self.close()

    def close(self) -> None:
        """Close the file. Idempotent."""
        self._file.close()
