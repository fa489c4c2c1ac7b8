"""Give a state machine its previous state back after it could not read a new snapshot.

`FSM.restore` may fail in the middle, and nobody can tell what the state is then: old, empty or
incomplete. So the server restores it again:

- from its newest snapshot, and applies the log behind it once more; or
- if it has no snapshot yet, from a copy of the state, written before `FSM.restore` is called. The
  copy is never visible as a snapshot, and a start deletes what a crash left of it.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from typing import Final, Protocol

from rafthttp.raft.errors import SnapshotError
from rafthttp.raft.fsm import FSM
from rafthttp.raft.runtime.log import stored_state
from rafthttp.raft.runtime.on_disk.fsm import PositionFSM, position_fsm_of
from rafthttp.raft.runtime.on_disk.position import SAVED_STATE
from rafthttp.raft.runtime.snapshots import copying as snapshot_bytes
from rafthttp.raft.runtime.snapshots.copying import SnapshotTarget, TransferProgress
from rafthttp.raft.runtime.snapshots.owner import SnapshotOwner
from rafthttp.raft.runtime.snapshots.take import Snapshots
from rafthttp.raft.runtime.worker import Worker
from rafthttp.raft.storage.protocols import LogStore, SnapshotMeta, SnapshotStore

_log = logging.getLogger("rafthttp.raft.snapshots")

# The state of a new member is empty. This has room for the schema of a large database.
_SAVED_SIZE_BYTES_MAX: Final = 4 << 20


class StateOwner(SnapshotOwner, Protocol):
    """The driver, for the modules above `take.py`."""

    @property
    def snapshots(self) -> Snapshots:
        """This server's snapshots."""
        ...


class PreviousState:
    """The state before one call of `FSM.restore`. The caller holds the applier.

    Args:
        fsm: the state machine.
        owner: the driver.
        worker: the thread that uses the state machine.
        on_progress: gets the progress of each transfer, so that a shutdown can end it.
        log_store: as for `StateRestorer`.
    """

    def __init__(
        self,
        fsm: FSM,
        owner: StateOwner,
        worker: Worker,
        on_progress: Callable[[TransferProgress], None],
        log_store: LogStore | None,
    ) -> None:
        self._log_store = log_store
        self._storage = position_fsm_of(fsm)
        self._position = None if self._storage is None else self._storage.position
        self._fsm = fsm
        self._owner = owner
        self._worker = worker
        self._on_progress = on_progress
        self._copy: SnapshotTarget | None = None

    async def save(self, incoming: SnapshotTarget) -> None:
        """Write a copy of the state, if there is no snapshot of it.

        A failure is only logged: if `FSM.restore` succeeds, the copy is not needed.

        Args:
            incoming: the snapshot that the state machine is about to read.
        """
        if self._owner.snapshots.last_index:
            return
        copy = self._copy = incoming.another()
        progress = TransferProgress(self._owner.applier.applied)
        self._on_progress(progress)
        try:
            await self._worker.call(snapshot_bytes.write_copy, self._fsm.snapshot, copy, progress)
            if self._storage is not None and progress.done <= _SAVED_SIZE_BYTES_MAX:
                assert self._log_store is not None, "the state machine stores its state itself"
                saved = await self._worker.call(self._storage.save)
                await self._owner.disk.call(self._log_store.set, {SAVED_STATE: saved})
        except NotImplementedError:  # a state machine may leave out `snapshot`
            self._copy = None
        except Exception as error:  # noqa: BLE001 - of the application or the disk
            _log.warning(
                "The state could not be saved before a snapshot replaces it: %s. If the state"
                " machine cannot read the snapshot, this server has to stop.",
                error,
            )
            self._copy = None

    async def restore(self) -> None:
        """Restore the state, and release the applier.

        Raises:
            SnapshotError: the state is lost until the next start, which restores it.
        """
        applier = self._owner.applier
        try:
            if self._copy is not None:
                progress = TransferProgress(applier.applied)
                self._on_progress(progress)
                await self._worker.call(
                    snapshot_bytes.restore_unpublished, self._fsm.restore, self._copy, progress
                )
                if self._storage is not None:
                    await self._worker.call(self._storage.returned_to, self._position)
                    await self._store_record(self._storage)
                applier.release()
            else:
                applier.release_at(await self._restore_snapshot())
        except Exception as error:
            raise SnapshotError(
                "the state machine could not read a new snapshot, and its previous state could not"
                f" be restored: {error}. The log and the previous snapshot are complete: the next"
                " start restores the state from them"
            ) from error

    async def replaced_by(self, meta: SnapshotMeta) -> None:
        """Reset the position of a `StoredPosition` that has read this snapshot."""
        if self._storage is not None:
            await self._worker.call(self._storage.restored, meta.term, meta.index)
            await self._store_record(self._storage)

    async def _store_record(self, storage: PositionFSM) -> None:
        self._owner.snapshots.first_index = storage.skips_to
        await self._owner.disk.call(storage.record.write, self._log_store)

    def discard(self) -> None:
        """Delete the copy. Idempotent."""
        if self._copy is not None:
            self._worker.post(self._copy.cancel)
            self._copy = None

    async def _restore_snapshot(self) -> int:
        """Restore the newest snapshot that can be read, and return its last index."""

        def restore(store: SnapshotStore, meta: SnapshotMeta) -> None:
            snapshot_bytes.restore(self._fsm.restore, store, meta.id, self._on_progress)

        owner = self._owner
        meta = await self._worker.call(stored_state.restore_newest, owner.snapshots.store, restore)
        if meta is None:
            raise SnapshotError("there is no snapshot")
        if meta.index + 1 < owner.core.first_index:
            raise SnapshotError(
                f"the newest usable snapshot ends at {meta.index}, and the log begins at"
                f" {owner.core.first_index}"
            )
        await self.replaced_by(meta)
        return meta.index
