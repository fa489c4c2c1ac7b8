"""Judge a member for its probes. A reason is one sentence, which also says what to do."""

from __future__ import annotations

from typing import Final

from rafthttp.member.forwarding.requests import MemberRequests
from rafthttp.member.membership.member import Membership
from rafthttp.member.monitoring.apply_lag import ApplyLag
from rafthttp.member.monitoring.poll import Monitor
from rafthttp.member.monitoring.replay_progress import replay_progress
from rafthttp.member.obstacles import Obstacle, ReplayProgress
from rafthttp.raft.errors import NotLeaderError, RaftError, describe_failure
from rafthttp.raft.raft import Raft, is_only_voter
from rafthttp.raft.types import State

READ_SECONDS: Final = 1.0
"""A node may take this long to confirm that its state is up to date. Probes time out after a second
by default; a healthy node needs milliseconds."""

_STOPPED: Final = "has stopped, and must be started again"
_BEHIND: Final = "is not up to date yet"


def why_failed(raft: Raft) -> str | None:
    """Return which error has stopped a server, and what to do; None if none has."""
    if raft.failure is None:
        return None
    return f"{raft.id} {_STOPPED}: {describe_failure(raft.failure)}"


def why_not_healthy(raft: Raft) -> Obstacle | None:
    """Return why a server must be started again, or None."""
    if (text := why_failed(raft)) is not None:
        return Obstacle(text, _STOPPED)
    if raft.state is State.SHUTDOWN:
        return Obstacle(f"{raft.id} {_STOPPED}", _STOPPED)
    return None


async def why_not_ready(
    raft: Raft,
    membership: Membership,
    requests: MemberRequests,
    monitor: Monitor,
    lag: ApplyLag | None,
) -> Obstacle | None:
    """Return why a healthy member cannot answer with the cluster's state, or None."""
    obstacle = membership.obstacle
    if obstacle is not None:
        return obstacle
    if membership.is_restoring and is_only_voter(raft):
        return Obstacle(
            f"{raft.id} has the only copy of a restored backup: wait until the others have joined"
        )
    try:
        if lag is not None:
            if await lag.keeps_up(raft, requests, monitor, READ_SECONDS):
                return None
            progress = _describe_slow_command(raft) or replay_progress(raft)
            if progress is not None:
                return progress.as_obstacle(raft.id, _BEHIND)
        # This node reaches a leader, the leader reaches a majority, and the state here is current.
        await requests.read_index(READ_SECONDS)
    except RaftError as error:
        progress = replay_progress(raft) if lag is None else None
        if progress is not None:
            return progress.as_obstacle(raft.id, _BEHIND)
        servers = ", ".join(server.id for server in raft.get_configuration().configuration.voters)
        if isinstance(error.__cause__ or error, NotLeaderError):
            if address_advice := membership.old_addresses:
                return Obstacle(f"{raft.id} knows no leader. {address_advice}", "knows no leader")
            return Obstacle(
                f"{raft.id} knows no leader: start more than half of {servers}, and let them reach"
                " each other",
                "knows no leader",
            )
        return Obstacle(f"{raft.id} {_BEHIND}, and tries again: {error}", _BEHIND)
    return None


def _describe_slow_command(raft: Raft) -> ReplayProgress | None:
    seconds = raft.metrics().fsm_applying
    if seconds < READ_SECONDS:
        return None
    return ReplayProgress(
        f"it has been applying log index {raft.stats()['applying_index']} for {seconds:.0f} s"
    )
