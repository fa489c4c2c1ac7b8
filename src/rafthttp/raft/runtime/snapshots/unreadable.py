"""Supply a member that needs an entry which the leader cannot read from its own log.

The member gets a snapshot that covers the entry. If there is none, and none can be taken, the
leader lets another voter lead. If no other can, it reads the entry again every few seconds. It
never skips or drops the entry, which may be an acknowledged write.
"""

from __future__ import annotations

import asyncio
import logging
from contextlib import suppress
from typing import Final

from rafthttp.raft.errors import RaftError, SnapshotError
from rafthttp.raft.runtime.snapshots.owner import SnapshotOwner
from rafthttp.raft.runtime.snapshots.take import Snapshots
from rafthttp.raft.runtime.worker import Worker
from rafthttp.raft.support.backoff import backoff
from rafthttp.raft.support.log_limit import REMINDER_SECONDS, LogLimit
from rafthttp.raft.types import Index, ServerID

_log: Final = logging.getLogger("rafthttp.raft.snapshots")

# After a snapshot has failed, the next one waits this long, and twice as long each further time.
_RETRY_SECONDS: Final = 5.0
# The same between two attempts to give way: the next leader may have a damaged log, too.
_GIVE_WAY_SECONDS: Final = 30.0
_PAUSE_SECONDS_MAX: Final = 3600.0
# Followers miss a leader within two heartbeat timeouts, and may need a second campaign.
_SILENT_TIMEOUTS: Final = 3


class _GrowingPause:
    """Allows an attempt at once, and each further one after twice the time."""

    def __init__(self, seconds: float) -> None:
        self._seconds = seconds
        self._clock = asyncio.get_running_loop().time
        self._attempts = 0
        self._ends_at = self._clock()

    @property
    def is_over(self) -> bool:
        return self._clock() >= self._ends_at

    def begin(self) -> None:
        self._ends_at = self._clock() + backoff(self._seconds, _PAUSE_SECONDS_MAX, self._attempts)
        self._attempts += 1


class UnreadableEntries:
    """The leader's remedies for entries that it cannot read."""

    def __init__(self, snapshots: Snapshots, owner: SnapshotOwner) -> None:
        self._snapshots = snapshots
        self._owner = owner
        self._snapshot_pause = _GrowingPause(_RETRY_SECONDS)
        self._snapshot_error = ""
        self._giving_way_pause = _GrowingPause(_GIVE_WAY_SECONDS)
        self._failing_since_ns: dict[ServerID, tuple[Index, int]] = {}
        """For each member: the entry that it waits for, and when the first remedy has failed."""
        self._log_limit = LogLimit(REMINDER_SECONDS)

    async def cover(self, peer: ServerID, index: Index, worker: Worker) -> bool:
        """See to it that the newest snapshot covers the entry at `index`.

        Returns:
            Whether a snapshot was taken for that.

        Raises:
            RaftError: no snapshot can be sent now.
        """
        snapshots = self._snapshots
        applier = self._owner.applier
        if not self._is_heard(peer):
            raise SnapshotError("it does not answer")
        if snapshots.store is None:
            raise SnapshotError("this server has no snapshot store")
        if applier.withheld is not None:
            raise SnapshotError(applier.withheld)
        for meta in await worker.call(snapshots.store.list):
            if meta.index >= index and self._owner.core.term_at(meta.index) == meta.term:
                return False
        if applier.applied < index:
            raise SnapshotError("the entry is not applied yet, so no snapshot can have it")
        if not self._snapshot_pause.is_over:
            raise SnapshotError(self._snapshot_error)
        if snapshots.last_index >= index:  # the store has dropped that snapshot as damaged
            snapshots.renew()
        try:
            await snapshots.take()
        except RaftError as error:
            self._snapshot_error = str(error)
            self._snapshot_pause.begin()
            raise
        self._snapshot_pause = _GrowingPause(_RETRY_SECONDS)
        return True

    def failed(self, peer: ServerID, index: Index, error: Exception) -> None:
        """Note that a member has got no snapshot for the entry, and give way if that lasts."""
        now_ns = self._owner.now_ns()
        if not self._is_heard(peer):  # the heartbeats report that
            self._failing_since_ns.pop(peer, None)
            return
        earlier_index, since_ns = self._failing_since_ns.get(peer, (0, 0))
        if earlier_index != index:
            self._failing_since_ns[peer] = (index, now_ns)
            return
        # A new leader may be about to commit and apply the entry, and a read error may pass.
        if now_ns - since_ns < self._snapshots.config.election_timeout * 1e9:
            return
        if self._log_limit.allow((peer, index)):
            _log.error(
                "%s waits for entry %d, which the leader %s cannot read, and gets no snapshot"
                " instead: %s. Start all members, so that one with an intact log can lead.",
                peer,
                index,
                self._snapshots.config.local_id,
                error,
            )
        if self._giving_way_pause.is_over and not self._owner.core.transferring:
            self._give_way(index)

    def _give_way(self, index: Index) -> None:
        """Hand over to a voter that has the entry. Without one, let the others hold an election."""
        core = self._owner.core
        config = self._snapshots.config
        heard = [voter.id for voter in core.configuration.voters if self._is_heard(voter.id)]
        successor = max(heard, key=core.match_index, default=None)
        if successor is not None and core.match_index(successor) >= index:
            action = f"transfers its leadership to {successor}"
            with suppress(RaftError):  # a restore is under way, which replaces the log
                core.clients.transfer_leadership(successor, self._owner.now_ns())
        elif len(heard) >= core.configuration.quorum_size:
            action = "lets the others elect a leader"
            seconds = _SILENT_TIMEOUTS * (config.heartbeat_timeout + config.election_timeout)
            core.clients.fall_silent(int(seconds * 1e9), frozenset(), self._owner.now_ns())
        else:
            return
        _log.warning("%s %s, because it cannot read entry %d", config.local_id, action, index)
        self._giving_way_pause.begin()
        self._failing_since_ns.clear()

    def _is_heard(self, peer: ServerID) -> bool:
        """Return whether this server leads, and another member has answered it lately."""
        contact_ns = self._owner.core.contact_ns(peer)
        silence_ns_max = self._snapshots.config.election_timeout * 1e9
        return contact_ns is not None and self._owner.now_ns() - contact_ns < silence_ns_max
