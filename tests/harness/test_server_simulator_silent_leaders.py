"""A silent leader is replaced quickly, and one that only seems so no more often than in Go."""

from statistics import median

import pytest

from harness.server_simulator.silent_leaders import (
    TROUBLES,
    count_elections,
    patient_followers,
    time_failover,
)
from rafthttp.raft.runtime.driver import Driver
from rafthttp.raft.runtime.peers.leader_watch import LeaderWatch
from rafthttp.raft.transport.network import NetworkTransport

pytestmark = [pytest.mark.slow, pytest.mark.interpreted]


@pytest.mark.wide
@pytest.mark.parametrize(
    ("failure", "seconds_max"),
    [
        ("host vanishes", 0.45),
        ("host vanishes after it has answered a knock", 0.45),
        ("process freezes", 1.15),
    ],
)
def test_writes_resume_soon(failure, seconds_max):
    assert median(time_failover(seed, failure) for seed in range(3)) < seconds_max


@pytest.mark.wide
@pytest.mark.parametrize(
    "trouble",
    [
        "a distant leader pauses",
        "large entries fill the link",
        "other traffic fills the link",
        "5 % of packets are lost",
        "commands take up to 0.8 s",
    ],
)
def test_a_leader_that_only_seems_gone_stays(trouble):
    assert [count_elections(seed, trouble) for seed in range(3)] == [0, 0, 0]


@pytest.mark.soak
@pytest.mark.parametrize("trouble", TROUBLES)
def test_patient_followers_have_as_many_elections(trouble):
    count = sum(count_elections(seed, trouble) for seed in range(40))
    with patient_followers():
        patient_count = sum(count_elections(seed, trouble) for seed in range(40))
    # Two counts of rare events differ by chance, by about the square root of their sum.
    assert count <= patient_count + 2 * (count + patient_count) ** 0.5


async def trust_any_link(*_):
    return True


@pytest.mark.mutant
@pytest.mark.parametrize(
    ("owner", "name", "bug", "trouble"),
    [
        (Driver, "_expect_same_command", lambda *_: None, "commands take up to 0.8 s"),
        (NetworkTransport, "received_bytes", lambda *_: 0, "large entries fill the link"),
        (LeaderWatch, "_answers_at_once", trust_any_link, "a distant leader pauses"),
    ],
)
def test_a_planted_bug_costs_an_election(monkeypatch, owner, name, bug, trouble):
    monkeypatch.setattr(owner, name, bug)
    assert any(count_elections(seed, trouble) for seed in range(10))
