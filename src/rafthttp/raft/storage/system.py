"""The system calls of the stores that differ between Linux, macOS and Windows.

Windows cannot flush a directory, and cannot rename one while a file in it is open. That is enough
for a node that runs alone, but not for a member, whose votes must survive a power loss.
"""

from __future__ import annotations

import errno
import os
import sys
from collections.abc import Callable
from typing import Final

IS_WINDOWS: Final[bool] = sys.platform == "win32"

if sys.platform == "win32":
    _LOCKED_BYTE: Final = 1 << 20
    """Far behind the content of a lock file: others cannot read a byte that is locked."""

    def read_start(descriptor: int, size_bytes: int) -> bytes:
        """Read the first bytes of a file."""
        os.lseek(descriptor, 0, os.SEEK_SET)
        return os.read(descriptor, size_bytes)

    def write_at(descriptor: int, data: bytes, offset: int) -> int:
        """Write at a position of a file, and return how many bytes were written."""
        os.lseek(descriptor, offset, os.SEEK_SET)
        return os.write(descriptor, data)

    def flush(descriptor: int) -> None:
        """Make a file survive a power loss."""
        os.fsync(descriptor)

    def lock_file(descriptor: int) -> None:
        """Lock a file until it is closed; raise `BlockingIOError` if it is locked already."""
        import msvcrt

        os.lseek(descriptor, _LOCKED_BYTE, os.SEEK_SET)
        try:
            msvcrt.locking(descriptor, msvcrt.LK_NBLCK, 1)
        except OSError as error:  # EACCES; Wine sets no number
            raise BlockingIOError from error

    def allocated_bytes(descriptor: int) -> int:
        """Return how much of the disk a file takes."""
        return os.fstat(descriptor).st_size

    def after_fork(function: Callable[[], None]) -> None:
        """Do nothing: Windows has no fork."""

else:
    import fcntl

    _REFUSED: Final = (errno.ENOTSUP, errno.EOPNOTSUPP, errno.EINVAL, errno.ENOTTY, errno.ENOSYS)

    def flush(descriptor: int) -> None:
        """Make a file or a directory survive a power loss.

        On macOS, `fsync` leaves the data in the cache of the drive. It is still the best that a
        file system without `F_FULLFSYNC` offers, such as SMB.
        """
        if (full := getattr(fcntl, "F_FULLFSYNC", None)) is not None:
            try:
                fcntl.fcntl(descriptor, full)
            except OSError as error:
                if error.errno not in _REFUSED:
                    raise  # after a failed write, a second flush may report success
            else:
                return
        os.fsync(descriptor)

    def read_start(descriptor: int, size_bytes: int) -> bytes:
        """Read the first bytes of a file."""
        return os.pread(descriptor, size_bytes, 0)

    def write_at(descriptor: int, data: bytes, offset: int) -> int:
        """Write at a position of a file, and return how many bytes were written."""
        return os.pwrite(descriptor, data, offset)

    def lock_file(descriptor: int) -> None:
        """Lock a file until it is closed; raise `BlockingIOError` if it is locked already."""
        fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)

    def allocated_bytes(descriptor: int) -> int:
        """Return how much of the disk a file takes."""
        return os.fstat(descriptor).st_blocks * 512

    def after_fork(function: Callable[[], None]) -> None:
        """Call a function in each child that this process forks."""
        os.register_at_fork(after_in_child=function)
