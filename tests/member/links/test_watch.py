"""When a leader lets the voters try its links, and how it then gives way, in virtual time."""

import asyncio
import math
from unittest.mock import Mock

import pytest

from harness.clocks.virtual_time import in_virtual_time
from rafthttp.member.links import watch
from rafthttp.member.links.trials import TrialAnswer


@in_virtual_time
async def test_a_voter_in_go_does_not_delay_the_last_prober_of_a_closed_port(monkeypatch):
    voters = [Mock(id=name) for name in ("go", "n3", "n4", "n5")]
    monkeypatch.setattr(watch, "find_heard_voters", lambda _: voters)
    monkeypatch.setattr(watch.LinkWatch, "_find_stalled", lambda _: [])
    raft = mock_leader(voters)

    async def ask_all(members, trial, _seconds):
        reached = frozenset(trial.targets) - {"n1"}
        return {
            member: TrialAnswer(0, None if member.id == "go" else reached) for member in members
        }

    last_pings = {"n5": asyncio.get_running_loop().time() + 0.4}
    trials = Mock(ask_all=ask_all, stuck_call_at=-math.inf)
    links = watch.LinkWatch(raft, trials, lambda voter: last_pings.get(voter, -math.inf), list)
    assert await links.check() is None
    await asyncio.sleep(1.5)  # three voters seem cut off, but only two can confirm it
    assert await links.check() is None
    await asyncio.sleep(0.25)
    assert (await links.check()).text.startswith("n3, n4, n5 cannot connect to n1")


def mock_leader(voters):
    """Return n1, which leads these four other voters."""
    raft = Mock(id="n1", commit_index=0)
    raft.reloadable_config().heartbeat_timeout = 1
    raft.get_configuration().configuration.quorum_size = 3
    raft.get_configuration().configuration.voters = [raft, *voters]
    return raft


@pytest.mark.parametrize("can_serve", [True, False])
@in_virtual_time
async def test_a_leader_falls_silent_if_the_only_voter_with_its_entries_cannot_serve(can_serve):
    voters = [Mock(id=name) for name in ("n2", "n3", "n4", "n5")]
    serving = voters if can_serve else voters[1:]
    links = watch.LinkWatch(mock_leader(voters), Mock(), Mock(), lambda: serving)
    others = frozenset(voter.id for voter in voters)
    reached = {voter: others - {voter} for voter in others}
    fault = links._plan_succession("a fault", set(others), {"n2"}, reached)
    assert fault.can_transfer == can_serve
    assert set(fault.successors) == ({"n2"} if can_serve else others)


@pytest.mark.parametrize(("waiting", "can_transfer"), [("down", True), ("n2", False)])
@in_virtual_time
async def test_only_entries_for_a_heard_member_prevent_a_transfer_after_lost_calls(
    waiting, can_transfer, monkeypatch
):
    voters = [Mock(id=name) for name in ("n2", "n3", "n4", "down")]
    monkeypatch.setattr(watch, "_is_heard", lambda _, member: member not in ("n1", "down"))
    monkeypatch.setattr(watch, "deliveries_of", lambda _: {waiting: 0})

    async def ask_all(members, trial, _seconds):
        lost = {"n1", "down"} if trial.is_large else {"down"}
        return {member: TrialAnswer(0, frozenset(trial.targets) - lost) for member in members}

    links = watch.LinkWatch(mock_leader(voters), Mock(ask_all=ask_all), Mock(), list)
    assert (await links._try_calls()).can_transfer == can_transfer
