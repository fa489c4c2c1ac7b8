"""Ask the leader for snapshots, if the state machine takes none of its own.

Such a state machine follows a cluster of other software, whose snapshots it can read but not write.
Without snapshots its log would grow for ever. A leader sends one only to a member that needs
entries which the leader has no longer. So this server asks for the beginning of the log: it refuses
new entries for a moment, as an empty server would. It keeps its log, its vote and all that it has
acknowledged.

The snapshot that comes covers only what is applied here already. So the state machine does not read
it. It is stored, and the log is shortened.
"""

from __future__ import annotations

import asyncio
import logging
import math
from typing import Final, Protocol

from rafthttp.raft.config import Config
from rafthttp.raft.runtime.snapshots.copying import SnapshotTarget, TransferProgress, write_chunks
from rafthttp.raft.runtime.snapshots.owner import SnapshotOwner
from rafthttp.raft.runtime.worker import Workers
from rafthttp.raft.storage.protocols import SnapshotStore
from rafthttp.raft.support.tasks import start_task
from rafthttp.raft.transport.protocols import InboundRpc, SnapshotReader
from rafthttp.raft.types import Configuration, Index, State, Term
from rafthttp.raft.wire.records import (
    AppendEntriesRequest,
    AppendEntriesResponse,
    InstallSnapshotRequest,
    InstallSnapshotResponse,
    RPCHeader,
)

_log = logging.getLogger("rafthttp.raft.snapshots")

# How long new entries are refused, from the first one on. Writes wait meanwhile if they need this
# server for their quorum.
_REFUSING_SECONDS: Final = 2.0


class _TakenSnapshots(Protocol):
    """What this module needs of `take.Snapshots`."""

    config: Config
    last_index: Index
    store: SnapshotStore | None
    workers: Workers

    def replaced(self, index: Index, term: Term) -> None: ...

    async def compact(self, index: Index, at_least: Index = 0) -> None: ...


class RequestedSnapshots:
    """Snapshots that this server asks the leader for."""

    def __init__(self, snapshots: _TakenSnapshots, owner: SnapshotOwner) -> None:
        self._snapshots = snapshots
        self._owner = owner
        self._ask_from: Index = 0
        """Ask again once this entry is applied: in vain, the log may get twice as long first."""
        self._wanted = False
        """Whether a snapshot was asked for and has not come yet."""
        self._refuses_until: float | None = None
        """When to accept entries again, whether or not a snapshot has come."""
        self._task: asyncio.Task[None] | None = None

    def ask(self) -> None:
        """Ask for a snapshot, if the leader is likely to have a newer one.

        It takes its own after `snapshot_threshold` entries, and keeps `trailing_logs` before that.
        """
        config, core, applied = (
            self._snapshots.config,
            self._owner.core,
            self._owner.applier.applied,
        )
        length = applied - self._snapshots.last_index
        if (
            length < 2 * config.snapshot_threshold + config.trailing_logs
            or applied < self._ask_from
        ):
            return
        if core.state is State.LEADER:
            _log.warning(
                "This server leads, and its state machine takes no snapshots. Its log grows until"
                " another server leads."
            )
            return
        _log.info("Asking the leader for a snapshot, to shorten the log up to index %d.", applied)
        self._ask_from, self._wanted = applied + length, True
        self._refuses_until = math.inf

    def refuses(self, request: AppendEntriesRequest, header: RPCHeader, rpc: InboundRpc) -> bool:
        """Refuse a request with entries, if a snapshot is to come before it."""
        if self._refuses_until is None or request.term != self._owner.core.term:
            return False
        from_the_beginning = not request.prev_log_index
        if from_the_beginning and not request.entries.records:
            return False  # a heartbeat
        now = asyncio.get_running_loop().time()
        if from_the_beginning or now >= self._refuses_until:
            # The leader has no snapshot, or does not send it.
            self._refuses_until = None
            return False
        self._refuses_until = min(self._refuses_until, now + _REFUSING_SECONDS)
        rpc.respond(AppendEntriesResponse(header, request.term, 0, False, True))
        return True

    def takes(self, request: InstallSnapshotRequest) -> bool:
        """Return whether to store this snapshot, although the state machine does not need it."""
        core, index = self._owner.core, request.last_log_index
        return (
            self._wanted
            and self._task is None
            and request.term == core.term
            and core.state is State.FOLLOWER
            and self._snapshots.last_index < index <= core.commit_index
            and core.term_at(index) == request.last_log_term
        )

    def receive(
        self,
        request: InstallSnapshotRequest,
        configuration: Configuration,
        body: SnapshotReader,
        header: RPCHeader,
        rpc: InboundRpc,
    ) -> None:
        """Store a snapshot for which `takes` is true, then shorten the log and reply."""
        self._wanted, self._refuses_until = False, None
        store = self._snapshots.store
        assert store is not None, "only a server with a snapshot store asks"
        target = SnapshotTarget(
            store,
            request.last_log_index,
            request.last_log_term,
            configuration,
            request.configuration_index,
        )

        async def run() -> None:
            try:
                await self._store(target, TransferProgress(target.index, request.size), body)
            except (Exception, asyncio.CancelledError) as error:
                rpc.fail(f"the snapshot was not stored: {error}")
                if isinstance(error, asyncio.CancelledError):
                    raise
                _log.warning(
                    "The leader's snapshot at index %d was not stored: %s. The log stays longer"
                    " until the next one.",
                    target.index,
                    error,
                )
                return
            rpc.respond(InstallSnapshotResponse(header, request.term, True))
            # Meanwhile another leader may have replaced the state by a newer snapshot.
            if target.index > self._snapshots.last_index:
                self._ask_from = 0
                self._snapshots.replaced(target.index, request.last_log_term)
                await self._snapshots.compact(target.index)

        self._task = start_task(run())
        self._task.add_done_callback(self._ended)

    async def close(self) -> None:
        """Stop receiving. An incomplete snapshot is deleted."""
        if self._task is not None:
            self._task.cancel()
            await asyncio.wait({self._task})

    def _ended(self, task: asyncio.Task[None]) -> None:
        self._task = None
        if not task.cancelled() and isinstance(error := task.exception(), Exception):
            self._owner.fail(error)

    async def _store(
        self, target: SnapshotTarget, progress: TransferProgress, body: SnapshotReader
    ) -> None:
        """Write the snapshot, and make it visible once its last entry is applied.

        A start that finds it restores the state machine from it.
        """
        worker = self._snapshots.workers.start("rafthttp-install")
        try:
            await worker.call(target.open)
            await write_chunks(body, target, progress, worker)
            await self._owner.applier.wait(target.index)
            await worker.call(target.close)
        except BaseException:
            worker.post(target.cancel)
            raise
        finally:
            worker.finish()
        _log.info(
            "Stored the leader's snapshot up to index %d (%d bytes).", target.index, progress.done
        )
