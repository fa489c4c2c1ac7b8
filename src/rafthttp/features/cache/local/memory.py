"""Memory that only its creator can change, and that other processes can map for reading."""

from __future__ import annotations

import mmap
import os
import sys
from contextlib import suppress
from typing import Final
from weakref import WeakSet

from rafthttp.raft.storage.system import after_fork

# Of memfd_create(2) and fcntl(2). A Python that was built for an old C library, as that of conda,
# has neither that function nor names for these.
_CLOSE_ON_EXEC_AND_ALLOW_SEALING: Final = 0x3
_ADD_SEALS: Final = 1033
_NO_RESIZING_AND_NO_FUTURE_WRITE: Final = 0x16
"""Since Linux 5.1."""


class SealedMemory:
    """Only the pages that were used take memory. A forked child has none of it.

    Attributes:
        descriptor: for other processes. None on a system that cannot keep them from writing.
        failure: the reason for that.
        mapping: the only one through which it can ever be changed.

    Raises:
        OSError: the process may map no more memory.
    """

    def __init__(self, size_bytes: int) -> None:
        self.descriptor: int | None = None
        self.failure = ""
        try:
            self.descriptor, self.mapping = _sealed(size_bytes)
        except (OSError, AttributeError, ImportError) as error:
            self.failure = str(error)
            self.mapping = mmap.mmap(-1, size_bytes)
        _all.add(self)

    def close(self) -> None:
        """Close the descriptor. The memory is freed once no thread or process has it any more."""
        if (descriptor := self.descriptor) is not None:
            self.descriptor = None
            os.close(descriptor)


def _sealed(size_bytes: int) -> tuple[int, mmap.mmap]:
    if sys.platform != "linux":
        raise OSError("only Linux can seal a file")
    import ctypes
    import fcntl

    file = ctypes.CDLL(None).memfd_create(b"rafthttp-cache", _CLOSE_ON_EXEC_AND_ALLOW_SEALING)
    if file < 0:
        raise OSError("memfd_create has failed")
    try:
        os.fchmod(file, 0o400)
        os.ftruncate(file, size_bytes)
        mapping = mmap.mmap(file, size_bytes)
        fcntl.fcntl(file, _ADD_SEALS, _NO_RESIZING_AND_NO_FUTURE_WRITE)
    except OSError:
        os.close(file)
        raise
    return file, mapping


_all: Final[WeakSet[SealedMemory]] = WeakSet()


def _in_child() -> None:
    for memory in list(_all):
        with suppress(OSError):
            memory.mapping.close()
            memory.close()


after_fork(_in_child)
