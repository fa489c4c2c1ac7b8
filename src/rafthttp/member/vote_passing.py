"""With the setting `voters`, let another member take the vote of one that stops cleanly.

The member sends the leader its report, which says that it stops. Autopilot then counts it as
failed, and the leader answers once it has moved the votes that it can move. A nonvoter asks, too:
it must not get a vote now, and may just be getting one.

Autopilot promotes only members that stay, and demotes those that stop first. So no change raises
the number of stopping members that a quorum needs.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable
from contextlib import suppress
from http import HTTPStatus
from typing import Final

from rafthttp.http.messages import NOTHING_DONE, UNKNOWN_OPERATION, ForwardResponse
from rafthttp.member.forwarding.format import ForwardFormatError
from rafthttp.member.membership.autopilot import Autopilot
from rafthttp.member.monitoring.poll import Monitor
from rafthttp.raft.errors import RaftError, RaftHttpError
from rafthttp.raft.raft import Raft
from rafthttp.raft.types import Leader, ServerID, State, Suffrage

_log: Final = logging.getLogger("rafthttp.node")

STOPPING: Final = "stopping"
"""This operation has the report of a member that stops. The status 503 means: ask again."""

PASS_VOTE_SECONDS: Final = 1.5
"""A stop takes at most this much longer. The leader goes on without the member after that."""

_RETRY_SECONDS: Final = 0.05
_REFRESH_SECONDS: Final = 0.25


async def pass_vote(
    raft: Raft, monitor: Monitor, voters: int | None, hand_over: Callable[[], Awaitable[bool]]
) -> None:
    """Tell the leader that this member stops, and wait briefly until it has moved the votes.

    Args:
        raft: If this server still leads, no other voter could take over, and nothing is done.
        monitor: This sends the reports, which already say that the member stops.
        voters: This member has this setting of autopilot.
        hand_over: This is called once if a leader that stops, too, makes this member the leader.
    """
    members = raft.get_configuration().configuration
    if voters is None or members.get(raft.id) is None or len(members.servers) <= voters:
        return
    if raft.state in (State.LEADER, State.SHUTDOWN):
        return
    try:
        async with asyncio.timeout(PASS_VOTE_SECONDS):
            await _ask_until_settled(raft, monitor)
            if _leads(raft) and await hand_over():
                await _ask_until_settled(raft, monitor)
    except TimeoutError:
        if raft.get_configuration().configuration.has_vote(raft.id):
            _log.info(
                "%s stops, and may still have its vote: no leader has moved it within %g s",
                raft.id,
                PASS_VOTE_SECONDS,
            )


async def answer_stopping(
    raft: Raft, monitor: Monitor, autopilot: Autopilot, body: bytes
) -> ForwardResponse:
    """Note that a member stops. If this one leads, move the votes before it answers."""
    sender = monitor.take_report(body)
    if sender is None:
        raise ForwardFormatError("the body is no report of a member")
    if raft.state is State.LEADER:
        with suppress(RaftError):
            await raft.verify_leader(timeout=PASS_VOTE_SECONDS)  # a new one may change nothing yet
            earlier = monitor.find_stopping() - {sender, raft.id}  # they may be running again
            members = raft.get_configuration().configuration
            await monitor.ask([one for one in members if one.id in earlier], _REFRESH_SECONDS)
            await autopilot.check_now()
            if _is_settled(raft, autopilot, sender):
                return ForwardResponse(HTTPStatus.OK.value)
    text = b"this member does not lead, or cannot move a vote yet"
    return ForwardResponse(HTTPStatus.SERVICE_UNAVAILABLE.value, text, NOTHING_DONE)


def _is_settled(raft: Raft, autopilot: Autopilot, sender: ServerID) -> bool:
    """Return whether a member has nothing to wait for. A new leader has not heard all yet."""
    health = autopilot.health()
    latest = raft.get_configuration()
    if health is None or raft.commit_index < latest.index:
        return False
    nonvoters = [server for server in health.servers if server.suffrage is not Suffrage.VOTER]
    has_heard_all = all(server.last_contact is not None for server in nonvoters)
    return has_heard_all or not latest.configuration.has_vote(sender)


async def _ask_until_settled(raft: Raft, monitor: Monitor) -> None:
    while not _leads(raft) and await _ask_voters(raft, monitor):  # noqa: ASYNC110 - no event
        await asyncio.sleep(_RETRY_SECONDS)


async def _ask_voters(raft: Raft, monitor: Monitor) -> bool:
    """Ask the leader, or else each voter. Return whether another attempt may achieve more.

    Behind a closed port, this member does not learn who leads.
    """
    leader = raft.leader_with_id()
    voters = raft.get_configuration().configuration.voters
    others = [Leader(voter.id, voter.address) for voter in voters if voter.id != raft.id]
    has_answer = False
    for member in sorted(others, key=lambda other: other != leader):
        with suppress(RaftHttpError):
            status = (await monitor.send_report(member, STOPPING)).status
            if status == HTTPStatus.OK or (status in UNKNOWN_OPERATION and member == leader):
                return False
            has_answer = True
    return has_answer


def _leads(raft: Raft) -> bool:
    return raft.state is State.LEADER
