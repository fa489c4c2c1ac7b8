"""Keep locks and connections from the children that this process forks.

Workers and members learn of each other's end from the kernel, which closes these descriptors. A
child that had a copy, such as a worker of a process pool, would hide that end.
"""

from __future__ import annotations

import os
import socket
import threading
import weakref
from collections.abc import Generator
from contextlib import contextmanager, suppress
from typing import Final, Protocol, TypeVar

from rafthttp.raft.storage.system import after_fork


class _Open(Protocol):
    def fileno(self) -> int: ...


_O = TypeVar("_O", bound=_Open)

_kept: Final[weakref.WeakSet[_Open]] = weakref.WeakSet()
_spawning: Final[set[int]] = set()
"""The threads in `spawning`."""


def keep_from_children(opened: _O) -> _O:
    """Return a file or socket, which is from now on a dead end in every forked child."""
    _kept.add(opened)
    return opened


@contextmanager
def spawning() -> Generator[None]:
    """Let this thread pass a descriptor to a new program: gevent's `Popen` calls `os.fork`."""
    _spawning.add(threading.get_ident())
    try:
        yield
    finally:
        _spawning.discard(threading.get_ident())


def _in_child() -> None:
    if not _kept or threading.get_ident() in _spawning:
        return
    # The objects will close their descriptors, so these numbers must not be given out again.
    with socket.socket(socket.AF_UNIX) as dead_end:
        for opened in list(_kept):
            with suppress(OSError, ValueError):  # it is closed
                os.dup2(dead_end.fileno(), opened.fileno(), inheritable=False)
    _kept.clear()


after_fork(_in_child)
