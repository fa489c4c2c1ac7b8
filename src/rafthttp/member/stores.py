"""Open the stores of a node, and keep a second process from having stores of its own for that node.

The log, the votes and the snapshots are in a data directory, in memory, or in stores that the
application brings. This module does not know their commands or state.

A second process, such as a second worker of uvicorn, would have another state, and requests would
reach either. A data directory prevents that with its lock. A node without one locks the sockets
of its web server instead: a worker has the server's socket before its application starts.
granian's workers may open theirs later, so they lock their parent process. A second one only warns,
because a reload starts the new worker before the old one has ended.
"""

from __future__ import annotations

import asyncio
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
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from rafthttp.http.descriptors.listening_socket import ServedSocket, served_sockets
from rafthttp.interpreter.fork_hooks import after_fork
from rafthttp.raft.errors import ConfigError, DataDirectoryError, DirectoryInUseError, StorageError
from rafthttp.raft.runtime.log.stored_state import CONFIGURATIONS, decode_configurations
from rafthttp.raft.storage.lock import DirectoryLock
from rafthttp.raft.storage.memory import MemorySnapshotStore, MemoryStore
from rafthttp.raft.storage.opened_directory import OpenedDirectory
from rafthttp.raft.storage.protocols import LogStore, SnapshotStore
from rafthttp.raft.storage.snapshot_files import FileSnapshotStore
from rafthttp.raft.storage.sqlite import SqliteStore
from rafthttp.raft.support.tasks import start_task
from rafthttp.raft.types import ServerID
from rafthttp.system import HAS_MEMBER_PROCESS, needs_unix

_log: Final = logging.getLogger("rafthttp.node")

SNAPSHOTS: Final = "snapshots"
"""This directory in the data directory holds the snapshots."""

REMEDY: Final = (
    "A node without workers lives in one process: for several, write Node(..., workers=True) or"
    " set RAFTHTTP_WORKERS=1. Or run one worker on each host (--workers 1), and use"
    " rafthttp.Client in all other processes"
    if HAS_MEMBER_PROCESS
    else needs_unix(
        "A node with several workers",
        "run one worker (--workers 1), and use rafthttp.Client in all other processes",
    )
)

_HAS_ABSTRACT_SOCKETS: Final[bool] = sys.platform == "linux"

_DIGEST_LENGTH: Final = 16
"""The name of a lock has this many hex digits of its socket's hash."""

# One process may run several nodes. They share the lock of a socket.
_mutex: Final = threading.Lock()
_node_counts: Final = Counter[ServedSocket]()
_unlock_functions: Final[dict[ServedSocket, Callable[[], None]]] = {}


@dataclass(frozen=True, slots=True)
class Stores:
    """The open stores of one node.

    Attributes:
        log: This store also has the term, the vote, and the node's notes about its membership.
        snapshots: None if the node keeps no snapshots.
        location: Error messages use these words to say where the data is.
        directory: This is the data directory, if the stores were opened in one.
    """

    log: LogStore
    snapshots: SnapshotStore | None
    location: str
    directory: OpenedDirectory | None = None

    def has_only_member(self, server_id: ServerID) -> bool:
        """Return whether the newest stored configuration has just this server. It blocks."""
        try:
            stored = self.log.get(CONFIGURATIONS)
            configurations = [] if stored is None else decode_configurations(stored)
        except StorageError:  # the server reports it
            return False
        if not configurations:
            return False
        _, newest = configurations[-1]
        return [server.id for server in newest] == [server_id]

    def close(self) -> None:
        """Close the stores of a node whose start failed. A running `Raft` closes them itself."""
        self.log.close()


def own_stores(
    log_store: LogStore | None,
    snapshot_store: SnapshotStore | None,
    data_dir: str | Path | None,
) -> Stores | None:
    """Return the stores that the application passed to `Node`, or None if it passed none.

    Raises:
        ConfigError: one of them is missing, or there is a data directory as well.
    """
    if log_store is None and snapshot_store is None:
        return None
    if data_dir is not None:
        raise ConfigError("data_dir and stores of your own exclude each other: pass one of them")
    if log_store is None:
        raise ConfigError("a snapshot_store needs a log_store, too")
    return Stores(log_store, snapshot_store, "the stores passed to Node")


async def open_stores(
    data_dir: Path | None, server_id: ServerID | None, id_if_new: ServerID
) -> tuple[Stores, ServerID]:
    """Open the default stores: in a data directory, or in memory if there is none.

    If this is cancelled, it first waits for the thread that opens the files, and closes them.

    The node gets `id_if_new` if `server_id` is None, and the directory has no id yet.

    Returns:
        The stores, and the id of the server that they belong to.

    Raises:
        StorageError: the data directory cannot be used.
    """
    if data_dir is None:
        store = MemoryStore()
        return Stores(store, MemorySnapshotStore(), "memory"), server_id or id_if_new
    opening = start_task(asyncio.to_thread(_open_directory, data_dir, server_id, id_if_new))
    try:
        await asyncio.wait({opening})  # `shield` would log a later error, from Python 3.14 on
        return opening.result()
    except asyncio.CancelledError:
        await asyncio.wait({opening})
        if not opening.cancelled() and opening.exception() is None:
            stores, _ = opening.result()
            stores.close()
        raise


def _open_directory(
    data_dir: Path, server_id: ServerID | None, id_if_new: ServerID
) -> tuple[Stores, ServerID]:
    # This locks the directory, for the snapshots too.
    try:
        store = SqliteStore.open(data_dir, server_id, id_if_new=id_if_new)
    except DirectoryInUseError as error:
        raise DirectoryInUseError(
            f"{error}. {REMEDY}. Another node needs a directory of its own"
        ) from error
    directory = store._directory  # a link in `data_dir` may have been moved since
    try:
        snapshots = FileSnapshotStore(directory.path / SNAPSHOTS)
        snapshots._opened.given = directory.given / SNAPSHOTS
    except BaseException:
        store.close()
        raise
    return Stores(store, snapshots, f"data directory {data_dir}", directory), store.node_id


@contextmanager
def as_only_process() -> Generator[None]:
    """Keep nodes of other processes from the sockets that this process serves.

    Raises:
        ConfigError: another process has a node at one of them.
    """
    try:
        sockets = sorted(served_sockets())
    except OSError as error:
        _log.warning("cannot check for other workers: %s. %s", error, REMEDY)
        sockets = []
    with ExitStack() as stack:
        for served in sockets:
            stack.enter_context(_holding_socket(served))
        for served in _future_sockets():
            try:
                stack.enter_context(_holding_socket(served))
            except ConfigError as error:
                _log.warning("unless this is a reload: %s", error)
        yield


@contextmanager
def _holding_socket(served: ServedSocket) -> Generator[None]:
    with _mutex:
        if served not in _unlock_functions:
            _unlock_functions[served] = _lock_socket(served)
        _node_counts[served] += 1
    try:
        yield
    finally:
        _release_socket(served)


def _future_sockets() -> set[ServedSocket]:
    """Return a stand-in for the socket that a worker of granian opens only after the lifespan."""
    multiprocessing = sys.modules.get("multiprocessing")
    if multiprocessing is None:
        return set()
    process = multiprocessing.current_process()
    parent = multiprocessing.parent_process()
    if parent is None or process.name != "granian-worker":
        return set()
    # Containers may share a network and a process id. Workers inherit this key from their parent.
    family = int.from_bytes(hashlib.sha256(process.authkey).digest())
    return {ServedSocket(f"the port of granian's process {parent.pid}", family)}


def _release_socket(served: ServedSocket) -> None:
    with _mutex:
        _node_counts[served] -= 1
        if _node_counts[served] <= 0:
            del _node_counts[served]
            unlock = _unlock_functions.pop(served, None)
            if unlock is not None:  # a forked child holds no lock
                unlock()


def _lock_socket(served: ServedSocket) -> Callable[[], None]:
    """Lock a socket until the returned function is called, or the process ends."""
    address = served.address
    name = f"raft-http-{hashlib.sha256(repr(served).encode()).hexdigest()[:_DIGEST_LENGTH]}"
    try:
        if not _HAS_ABSTRACT_SOCKETS:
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


def _leave_to_parent() -> None:
    """In a forked child, close the inherited locks. The parent still holds them."""
    _node_counts.clear()
    while _unlock_functions:
        _, unlock = _unlock_functions.popitem()
        unlock()


after_fork(_leave_to_parent)
