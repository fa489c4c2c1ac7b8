"""Tell a command that is slow on all members from a member that lags alone (`FSM.blocking`).

All members apply a slow command at about the same time. If that failed their probes, a load
balancer would take the whole application away.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress
from statistics import median_low
from typing import Final

from rafthttp.member.forwarding.requests import MemberRequests
from rafthttp.member.monitoring.own_report import ServerReport
from rafthttp.member.monitoring.poll import Monitor
from rafthttp.raft.raft import Raft, copy_control, is_only_voter, reads_of
from rafthttp.raft.runtime.commands.apply_thread import STALLED_SECONDS
from rafthttp.raft.types import Index

# A probe waits this long for the local copy. That leaves time to ask the other members within the
# second that a probe has by default.
_APPLY_SECONDS: Final = 0.2


class ApplyLag:
    """Compares one member with the others, from probe to probe."""

    def __init__(self) -> None:
        self._was_ready = False
        self._target_index: Index = 0
        """Most other voters had applied this index at `_target_time`."""
        self._target_time = 0.0

    async def keeps_up(
        self, raft: Raft, requests: MemberRequests, monitor: Monitor, timeout: float
    ) -> bool:
        """Return whether this member is up to date, or about as far as the others.

        Raises:
            RaftError: it has reached no leader with a quorum within the timeout.
        """
        index = await requests.reach_quorum(timeout)
        with suppress(TimeoutError):
            async with asyncio.timeout(_APPLY_SECONDS):
                await copy_control(raft).wait_applied(index)
        if raft.applied_index >= index:
            self._was_ready = reads_of(raft).allows_stale_read()
        else:
            other_indexes = [
                _get_last_applied(report) for report in await monitor.reports_of_others()
            ]
            own_index = _get_last_applied(monitor.reporter.report())
            is_near = is_only_voter(raft) or self._is_near(own_index, other_indexes, index)
            self._was_ready = is_near and reads_of(raft).allows_stale_read()
        return self._was_ready

    def _is_near(self, own_index: Index, other_indexes: list[Index], read_index: Index) -> bool:
        """Return whether this member is close enough to the others to pass its probe.

        A member that was not ready must reach the most advanced other voter, or the read index. A
        ready member has `STALLED_SECONDS` to reach the index that most others had.
        """
        if not self._was_ready:
            return own_index >= min(max(other_indexes, default=read_index), read_index)
        now = asyncio.get_running_loop().time()
        if own_index >= self._target_index:
            self._target_index = median_low(other_indexes or [own_index])
            self._target_time = now
        return own_index >= self._target_index or now - self._target_time < STALLED_SECONDS


def _get_last_applied(report: ServerReport) -> Index:
    """Return a member's last applied index, even within a batch: members batch differently."""
    return report.applied_index if report.applying_index is None else report.applying_index - 1
