"""Refuse a second process with a node at the same address, such as a second worker of uvicorn.

Each worker would have a state of its own, and requests would reach any of them. A data directory
prevents that with its lock. A node without one locks the addresses of its web server instead: a
worker has the server's socket before its application starts.
"""

from __future__ import annotations

import errno
import hashlib
import logging
import socket
import sys
import tempfile
import threading
from collections import Counter
from collections.abc import Callable, Generator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Final

from rafthttp.http.servers.descriptors.listening_socket import served_addresses
from rafthttp.raft.errors import ConfigError, DataDirectoryError, DirectoryInUseError
from rafthttp.raft.storage.lock import DirectoryLock
from rafthttp.raft.storage.system import after_fork

_log: Final = logging.getLogger("rafthttp.node")

REMEDY: Final = (
    "A node lives in one process: run one worker on each host (--workers 1), and use"
    " rafthttp.Client in all other processes"
)

_HAS_SOCKET_NAMES: Final[bool] = sys.platform == "linux"

# One process may run several nodes. They share the lock of an address.
_mutex: Final = threading.Lock()
_nodes: Final = Counter[str]()
_unlock: Final[dict[str, Callable[[], None]]] = {}


def _leave_to_parent() -> None:
    _nodes.clear()
    while _unlock:
        _unlock.popitem()[1]()


after_fork(_leave_to_parent)


@contextmanager
def as_only_process() -> Generator[None]:
    """Keep nodes of other processes from the addresses that this process serves.

    Raises:
        ConfigError: another process has a node at one of them.
    """
    try:
        addresses = sorted(served_addresses())
    except OSError as error:
        _log.warning("cannot check for other workers: %s. %s", error, REMEDY)
        addresses = []
    with ExitStack() as stack:
        for address in addresses:
            with _mutex:
                if address not in _unlock:
                    _unlock[address] = _lock(address)
                _nodes[address] += 1
            stack.callback(_release, address)
        yield


def _release(address: str) -> None:
    with _mutex:
        _nodes[address] -= 1
        if _nodes[address] <= 0:
            del _nodes[address]
            _unlock.pop(address, lambda: None)()  # a forked child has none


def _lock(address: str) -> Callable[[], None]:
    """Lock an address until the returned function is called, or the process ends."""
    name = f"raft-http-{hashlib.sha256(repr(address).encode()).hexdigest()[:16]}"
    try:
        if not _HAS_SOCKET_NAMES:
            return DirectoryLock.acquire(Path(tempfile.gettempdir(), name)).release
        # An abstract socket needs no writable directory, and belongs to the container's network.
        with ExitStack() as stack:
            stack.enter_context(socket.socket(socket.AF_UNIX)).bind(f"\0{name}")
            return stack.pop_all().close
    except (OSError, DataDirectoryError) as error:
        if isinstance(error, DirectoryInUseError) or error.args[0] == errno.EADDRINUSE:
            raise ConfigError(
                f"another process already runs a node at {address}, and this one would have a state"
                f" of its own. {REMEDY}"
            ) from None
        _log.warning("cannot check for other workers at %s: %s. %s", address, error, REMEDY)
        return lambda: None
