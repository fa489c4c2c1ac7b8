"""How long a member waits for a client's command that has the time of its whole call."""

import asyncio
import math
from types import SimpleNamespace

import pytest

from harness.clocks.virtual_time import in_virtual_time
from rafthttp.http.outgoing.attempt_limit import AttemptLimit
from rafthttp.member.forwarding.requests import MemberRequests
from rafthttp.raft.errors import Outcome, TimedOutError, UnknownLeaderError
from rafthttp.raft.types import State

SECONDS = 1.6
"""The member's part of a client's attempt of 2 s."""
LARGE = 1 << 20


def now():
    return asyncio.get_running_loop().time()


class Member(MemberRequests):
    """Its commands take 20 s. Until the given times, it has a quorum and applies a backlog."""

    commit_index = 1_000_000
    last_index = 1_000_001

    def __init__(self, state=State.LEADER, quorum_seconds=math.inf, applying_seconds=math.inf):
        self.state = state
        self.began = now()
        self.quorum_seconds = quorum_seconds
        self.applying_seconds = applying_seconds
        self.checks = 0
        self.timeouts = []
        proposer = SimpleNamespace(may_hold_commands=False, admit=self._apply)
        leader_client = SimpleNamespace(pending_bytes_max=LARGE, proposer=proposer)
        leader_client.apply = self._apply
        leader_client.calls = SimpleNamespace(deliveries=set)
        super().__init__(
            self, leader_client, command_size_bytes_max=LARGE, sessions=False, timeout=10
        )

    @property
    def age(self):
        return now() - self.began

    @property
    def applied_index(self):
        return int(100 * min(self.age, self.applying_seconds))

    async def reach_quorum(self, timeout):
        self.checks += 1
        if self.age >= self.quorum_seconds:
            await asyncio.sleep(timeout)
            raise UnknownLeaderError("no leader is known")
        return self.commit_index

    async def _apply(self, _raft, _envelope, timeout, _call_seconds=0):
        self.timeouts.append(timeout)
        await asyncio.sleep(20)
        return b"done"

    async def send(self, size=10, *, is_held=True):
        with AttemptLimit(60, now) as limit:
            limit.outlasts_backlog = is_held
            return await self.attempt(bytes(size), SECONDS)


@pytest.mark.parametrize("size", [10, LARGE])
@in_virtual_time
async def test_a_member_that_works_waits_for_the_answer_and_then_checks_no_more(size):
    member = Member()
    assert await member.send(size) == b"done"
    assert member.timeouts == [60]
    assert member.admission.queue_for(size).moved_at > now() - 1, "the commands behind it stay"
    checks = member.checks
    await asyncio.sleep(10)
    assert member.checks == checks


@pytest.mark.parametrize("size", [10, LARGE])
@pytest.mark.parametrize("fails_at", [0, 1, 7.3])
@pytest.mark.parametrize("fault", ["quorum_seconds", "applying_seconds"])
@in_virtual_time
async def test_a_leader_that_cannot_finish_gives_up_in_about_one_attempt(fault, fails_at, size):
    member = Member(**{fault: fails_at})
    with pytest.raises(TimedOutError) as failure:
        await member.send(size)
    assert failure.value.outcome is Outcome.UNKNOWN
    assert fails_at + 1 <= member.age <= fails_at + 2.5


@in_virtual_time
async def test_a_follower_needs_a_quorum_but_not_its_own_copy():
    assert await Member(State.FOLLOWER, applying_seconds=0).send(LARGE) == b"done"
    with pytest.raises(TimedOutError):
        await Member(State.FOLLOWER, quorum_seconds=0).send(LARGE)


@pytest.mark.parametrize(("others", "is_long"), [(0, False), (1, True)])
@in_virtual_time
async def test_a_follower_gives_a_lone_command_only_a_short_attempt(others, is_long):
    member = Member(State.FOLLOWER)
    for _ in range(1 + others):
        assert member.admission.queue_for(10).enter(1024, now())
    await member.send()
    assert (member.timeouts[0] > SECONDS) is is_long


@in_virtual_time
async def test_a_leader_that_may_hold_commands_back_gives_them_only_a_short_attempt():
    member = Member()
    member._leader_client.proposer.may_hold_commands = True
    await member.send()
    assert member.timeouts == [SECONDS]


@in_virtual_time
async def test_a_client_that_cannot_resume_gets_a_long_attempt_only_for_a_large_command():
    member = Member()
    await member.send(is_held=False)
    await member.send(LARGE, is_held=False)
    assert (member.timeouts, member.checks) == ([SECONDS, pytest.approx(60)], 0)


@pytest.mark.parametrize("seconds", [0.1, 3])
@in_virtual_time
async def test_a_cancelled_attempt_leaves_no_check_behind(seconds):
    member = Member()
    with pytest.raises(TimeoutError):
        await asyncio.wait_for(member.send(), seconds)
    checks = member.checks
    await asyncio.sleep(10)
    assert member.checks == checks
