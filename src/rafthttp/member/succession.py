"""Keep the leader's choice of a successor current, and hand over if the leader lags.

`monitoring/verdicts.py` has the rules. A member that lags sends its report to the others, so the
leader of a healthy cluster asks for none until it is about to hand over.
"""

from __future__ import annotations

import asyncio
import logging
import math
from collections.abc import Callable
from typing import Final

from rafthttp.member.membership.health import ClusterHealth
from rafthttp.member.monitoring.own_report import SAMPLE_SECONDS
from rafthttp.member.monitoring.poll import Monitor
from rafthttp.member.monitoring.verdicts import (
    LAG_SECONDS,
    Verdict,
    judge_member,
    rank_successors,
    with_verdicts,
)
from rafthttp.raft.errors import RaftError
from rafthttp.raft.raft import Raft, set_successor_ranks, was_told_to_lead
from rafthttp.raft.support.log_limit import LogLimit
from rafthttp.raft.types import Server, ServerID, State

_log: Final = logging.getLogger("rafthttp.node")

HAND_OVER_INTERVAL_SECONDS: Final = 60.0
"""A member gives up its leadership for its lag at most once in this time."""

_ASK_SECONDS: Final = 0.1
"""Before it hands over, the leader waits this long for reports. It goes on serving meanwhile."""


class Succession:
    """Judges the members while this one leads.

    Args:
        raft: gets the ranks, for every transfer that names no successor.
        monitor: has the reports.
        contacts: returns what the leader knows of the members' logs and copies, or None.
    """

    def __init__(
        self, raft: Raft, monitor: Monitor, contacts: Callable[[], ClusterHealth | None]
    ) -> None:
        self._raft = raft
        self._monitor = monitor
        self._contacts = contacts
        self._clock = asyncio.get_running_loop().time
        self._term = 0
        self._leads_since = 0.0
        self._may_hand_over_at = -math.inf
        self._log_limit = LogLimit(HAND_OVER_INTERVAL_SECONDS)

    def health(self) -> ClusterHealth | None:
        """Return the health of every member, or None if this one does not lead."""
        contacts = self._contacts()
        if contacts is None:
            return None
        configuration = self._raft.get_configuration().configuration
        return with_verdicts(contacts, configuration, self._judge(contacts))

    async def run(self) -> None:
        """Rank the successors and check the own lag, until the task is cancelled."""
        while True:
            await asyncio.sleep(SAMPLE_SECONDS)
            if self._raft.state is State.LEADER:
                self._rank()
                await self._hand_over_if_behind()

    async def prepare(self) -> None:
        """Rank the successors by new reports, if this member leads and has a choice."""
        raft = self._raft
        silent_since = self._clock() - raft.reloadable_config().heartbeat_timeout / 2
        heard = [
            voter
            for voter in raft.get_configuration().configuration.voters
            if (progress := raft.peer_progress(voter.id)) and progress.contact >= silent_since
        ]
        if len(heard) > 1:
            await self._monitor.ask(heard, _ASK_SECONDS)
            self._rank()

    def _judge(self, contacts: ClusterHealth) -> dict[ServerID, Verdict]:
        raft = self._raft
        reports = self._monitor.reports_in_term() | {raft.id: self._monitor.reporter.conditions()}
        return {
            server.id: judge_member(server, reports.get(server.id), raft.id, contacts)
            for server in raft.get_configuration().configuration
        }

    def _rank(self) -> list[Server]:
        """Give the server the ranks. Return the other voters that can serve, the best first."""
        raft = self._raft
        contacts = self._contacts()
        if contacts is None:
            return []
        verdicts = self._judge(contacts)
        ranks = rank_successors(verdicts, self._monitor.reports_in_term())
        set_successor_ranks(raft, ranks)
        voters = raft.get_configuration().configuration.voters
        serving = [
            voter for voter in voters if voter.id != raft.id and verdicts[voter.id].can_serve
        ]
        return sorted(serving, key=lambda voter: ranks[voter.id])

    async def _hand_over_if_behind(self) -> None:
        raft = self._raft
        now = self._clock()
        if self._term != raft.current_term:
            self._term = raft.current_term
            self._leads_since = now
        if was_told_to_lead(raft) and now - self._leads_since < LAG_SECONDS:
            return  # an operator may have named it, so only its lag as the leader counts
        successor = self._find_voter_ahead()
        if successor is None:
            return
        if now < self._may_hand_over_at:
            if self._log_limit.allow():
                _log.warning(
                    "%s lags behind %s, but leads for %.0f s more, because it has only just tried"
                    " to hand over. To end that now, run `rafthttp transfer`",
                    raft.id,
                    successor.id,
                    self._may_hand_over_at - now,
                )
            return
        _log.warning(
            "%s transfers its leadership to %s, because it has been behind that member in applying"
            " commands for %g s or more. Check what its state machine or its storage waits for",
            raft.id,
            successor.id,
            LAG_SECONDS,
        )
        try:
            await raft.leadership_transfer_to_server(successor.id, successor.address)
        except RaftError as error:
            _log.warning("%s could not transfer its leadership: %s", raft.id, error)
        # Calls are refused during each attempt, so a failed one is not repeated at once either.
        pause = LAG_SECONDS if raft.state is State.LEADER else HAND_OVER_INTERVAL_SECONDS
        self._may_hand_over_at = self._clock() + pause

    def _find_voter_ahead(self) -> Server | None:
        """Return the best voter that has long been ahead of this member, and does not hang."""
        seconds_behind = self._monitor.reporter.lag.seconds_behind()
        if max(seconds_behind.values(), default=0.0) < LAG_SECONDS:
            return None
        reports = self._monitor.reports_in_term()
        for voter in self._rank():
            report = reports.get(voter.id)
            works = report is not None and report.applying_seconds < LAG_SECONDS
            if works and seconds_behind.get(voter.id, 0.0) >= LAG_SECONDS:
                return voter
        return None
