"""Restore the state machine and load the stored state when a server starts."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from typing import BinaryIO

from rafthttp.raft.config import Config
from rafthttp.raft.core.ready import InitialState
from rafthttp.raft.fsm import FSM, OwnState
from rafthttp.raft.runtime import snapshot_bytes, stored_state
from rafthttp.raft.runtime.snapshot_bytes import TransferProgress
from rafthttp.raft.runtime.worker import Workers
from rafthttp.raft.storage.protocols import LogStore, SnapshotMeta, SnapshotStore

_log = logging.getLogger("rafthttp.raft")


async def restore_and_load(
    config: Config,
    fsm: FSM,
    log_store: LogStore,
    snapshot_store: SnapshotStore | None,
) -> InitialState:
    """Restore the state machine, and return the stored state that the core starts from.

    The disk and the state machine are used on a thread. If this call is cancelled, it returns once
    the next read of the state machine has failed.

    Raises:
        StorageError: as `stored_state.load`.
    """
    progress: list[TransferProgress] = []

    restore_fsm: Callable[[BinaryIO], None] | None = fsm.restore

    def restore(store: SnapshotStore, meta: SnapshotMeta) -> None:
        assert restore_fsm is not None, "`load` gets no `restore` without it"
        snapshot_bytes.restore(restore_fsm, store, meta.id, progress.append)

    workers = Workers()
    worker = workers.start("rafthttp-start")
    try:
        was_replacing = await worker.call(log_store.get, stored_state.REPLACING) is not None
        if was_replacing:
            _log.warning(
                "%s stopped while a received snapshot replaced its state. Restoring the state"
                " machine from the newest snapshot.",
                config.local_id,
            )
        elif config.no_snapshot_restore_on_start:
            restore_fsm = fsm.restore_own if isinstance(fsm, OwnState) else None
        state = await worker.call(
            stored_state.load,
            log_store,
            snapshot_store,
            None if restore_fsm is None else restore,
            config.trailing_logs,
        )
        if was_replacing:
            await worker.call(log_store.set, {stored_state.REPLACING: None})
        return state
    except asyncio.CancelledError:
        for transfer in progress:
            transfer.give_up()
        raise
    finally:
        await workers.close()
