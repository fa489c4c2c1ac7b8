"""Which former leaders a member that leads last passes over, in virtual time."""

import asyncio
from unittest.mock import Mock

from harness.clocks.virtual_time import in_virtual_time
from rafthttp.member.links import lost_leaders
from rafthttp.raft.types import State


@in_virtual_time
async def test_a_lost_leader_is_forgotten_once_it_has_answered_for_a_minute(monkeypatch):
    former = Mock(id="n1")
    never_led = Mock(id="n2")
    heard = []
    monkeypatch.setattr(lost_leaders, "find_heard_voters", lambda _: heard)
    raft = Mock(state=State.FOLLOWER, leader_with_id=lambda: former, last_contact=0.1)
    raft.reloadable_config().heartbeat_timeout = 1
    raft.get_configuration().configuration.voters = [former, never_led]
    lost = lost_leaders.LostLeaders(raft)

    async def ids_after(seconds):
        for _ in range(seconds):
            await asyncio.sleep(1)
            lost.sample()
        return list(lost.ids)

    assert await ids_after(1) == []
    raft.leader_with_id = lambda: None
    raft.last_contact = 2
    assert await ids_after(1) == ["n1"]
    raft.state = State.LEADER
    assert await ids_after(100) == ["n1"]
    heard.append(former)
    assert await ids_after(59) == ["n1"]
    assert await ids_after(2) == []


@in_virtual_time
async def test_a_leader_that_has_handed_over_is_not_lost_when_its_successor_steps_down():
    raft = Mock(state=State.FOLLOWER, leader_with_id=lambda: Mock(id="n1"), last_contact=0.1)
    raft.reloadable_config().heartbeat_timeout = 1
    raft.get_configuration().configuration.voters = []
    lost = lost_leaders.LostLeaders(raft)
    lost.sample()
    raft.state = State.LEADER
    lost.sample()
    raft.state = State.FOLLOWER
    raft.leader_with_id = lambda: None
    raft.last_contact = 2
    lost.sample()
    assert not lost.ids
