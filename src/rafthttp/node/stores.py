"""Where a node keeps its log, its votes and its snapshots.

That is a data directory, memory, or stores that the application brings. This module opens them; it
does not know what they hold.
"""

from __future__ import annotations

import asyncio
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from rafthttp.node.one_process import REMEDY
from rafthttp.raft.errors import ConfigError, DirectoryInUseError
from rafthttp.raft.storage.memory import MemorySnapshotStore, MemoryStore
from rafthttp.raft.storage.protocols import LogStore, SnapshotStore
from rafthttp.raft.storage.snapshot_files import FileSnapshotStore
from rafthttp.raft.storage.sqlite import SqliteStore
from rafthttp.raft.support.tasks import start_task
from rafthttp.raft.types import ServerID

SNAPSHOTS: Final = "snapshots"
"""Directory of the snapshots, in the data directory."""


@dataclass(frozen=True, slots=True)
class Stores:
    """The open stores of one node.

    Attributes:
        log: the log, the term, the vote, and what the node notes about its membership.
        snapshots: None if the node keeps no snapshots.
        location: where the data is, for error messages.
    """

    log: LogStore
    snapshots: SnapshotStore | None
    location: str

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

    Args:
        data_dir: the directory.
        server_id: the id that the node was given, or None.
        id_if_new: its id if it was given none, and the directory does not have one yet.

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
            opening.result()[0].close()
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
        ) from None
    try:
        snapshots = FileSnapshotStore(data_dir / SNAPSHOTS)
    except BaseException:
        store.close()
        raise
    return Stores(store, snapshots, f"data directory {data_dir}"), store.node_id
