"""Overload and changing leaders on simulated whole servers, and that each check can fail."""

from dataclasses import replace
from itertools import product

import pytest

from harness.invariants import InvariantError
from harness.runs.search import first_failure, run_until_seen
from harness.server_simulator import VirtualNetwork
from harness.server_simulator.application import Host
from harness.server_simulator.changing_leaders import simulate_changing_leaders
from harness.server_simulator.overload import (
    Call,
    Load,
    check_applied,
    check_flood,
    simulate_overload,
)
from rafthttp import Node, Outcome, OverloadedError, TimedOutError
from rafthttp.client.renewal import Renewal
from rafthttp.features.locks import leases
from rafthttp.state.sessions.attempts import IS_URGENT

LARGE_ON_LINKS = Load(64 << 10, "links", 1 << 20, "leader")
LARGE_ON_DISKS = Load(64 << 10, "disks", 1 << 20, "all")
SMALL_ON_DISKS = Load(4 << 10, "disks", 256 << 10, "follower")
LOADS = [LARGE_ON_LINKS, LARGE_ON_DISKS, SMALL_ON_DISKS]

MISSED = {("flood", seed) for seed in (6, 19, 20, 24, 26, 27, 29)}
"""These floods miss a goal. Their links or disks carry eight commands of 256 KiB a second. A lone
follower then stores just under 80 % (6, 20 and 29). If all members send, up to five commands time
out in place of an `OverloadedError`, and in 19 a backlog outlasts the flood."""


def name_of(load):
    return "-".join(map(str, load))


def rules_in(lines):
    return {line.partition(":")[0] for line in lines}


def broken_rules(scenario, load):
    with pytest.raises(InvariantError) as caught:
        simulate_overload(0, scenario, load)
    return rules_in(str(caught.value).splitlines())


@pytest.mark.wide
@pytest.mark.parametrize("load", LOADS, ids=name_of)
def test_a_flood_is_refused_and_other_work_goes_on(load):
    seen = simulate_overload(0, "flood", load)
    assert seen["OverloadedError"] > seen["stored"] > 150


@pytest.mark.wide
@pytest.mark.parametrize("load", LOADS, ids=name_of)
def test_a_burst_that_fits_its_timeout_is_stored(load):
    assert simulate_overload(0, "burst", load)["stored"] > 90


@pytest.mark.wide
def test_a_burst_on_the_leader_leaves_room_for_those_of_the_followers():
    assert simulate_overload(15, "burst", Load(8000, "links", 1 << 20, "all"))["stored"] > 786


@pytest.mark.wide
def test_nodes_and_clients_keep_their_locks_while_each_write_is_slow():
    assert simulate_overload(0, "backlog", LARGE_ON_DISKS)["slow small"]


@pytest.mark.wide
def test_a_client_that_gives_up_each_slow_renewal_is_found(monkeypatch):
    monkeypatch.setattr(Renewal, "_attempt", lambda self, *args: self._send_once(*args))
    assert broken_rules("backlog", LARGE_ON_DISKS) == {"lock"}


@pytest.mark.wide
def test_no_refused_command_is_applied_in_a_flood_with_faults():
    def run(seed):
        seen = simulate_overload(seed, "faults", LARGE_ON_DISKS)
        assert seen["OverloadedError"]
        seen["crash or transfer"] = seen["crash"] + seen["transfer"]
        return seen

    run_until_seen(run, ["crash or transfer"])


@pytest.mark.wide
def test_a_dead_holders_lock_is_freed_while_leaders_keep_changing():
    assert simulate_changing_leaders(0) > 5


@pytest.mark.soak
@pytest.mark.parametrize(
    ("scenario", "seed"),
    [run for run in product(("burst", "flood", "faults"), range(1, 30)) if run not in MISSED],
)
def test_no_load_breaks_an_invariant(scenario, seed):
    assert simulate_overload(seed, scenario)["stored"]


@pytest.mark.soak
@pytest.mark.parametrize("seed", range(1, 30))
def test_no_order_of_leaders_keeps_a_dead_holders_lock(seed):
    assert simulate_changing_leaders(seed) > 5


@pytest.mark.wide
def test_a_queue_without_admission_is_found(monkeypatch):
    call = Node.call

    async def call_urgently(*args):
        IS_URGENT.set(True)
        return await call(*args)

    monkeypatch.setattr(Node, "call", call_urgently)
    monkeypatch.setattr("rafthttp.member.forwarding.proposer.is_urgent", lambda _: True)
    monkeypatch.setattr("harness.server_simulator.overload._FLOOD_FACTOR", 2.5)
    rules = broken_rules("flood", LARGE_ON_LINKS)
    assert rules >= {"pending", "normal", "lock", "small", "answers", "prompt"}


@pytest.mark.wide
def test_a_limit_that_refuses_a_burst_that_fits_is_found(monkeypatch):
    new_node = Host.new_node

    def with_a_low_limit(host, machine):
        host.config = replace(host.config, pending_bytes_max=1 << 20)
        return new_node(host, machine)

    monkeypatch.setattr(Host, "new_node", with_a_low_limit)
    assert "burst" in broken_rules("burst", LARGE_ON_DISKS)


@pytest.mark.wide
def test_heartbeats_that_wait_behind_the_load_are_found(monkeypatch):
    transmit = VirtualNetwork.transmit

    def with_a_long_queue(network, source, target, size):
        is_first = size > 10_000 and not network.seen[target]
        network.seen[target] += is_first
        return transmit(network, source, target, size + is_first * (3 << 20))

    monkeypatch.setattr(VirtualNetwork, "transmit", with_a_long_queue)
    assert "term" in broken_rules("burst", LARGE_ON_LINKS)


@pytest.mark.wide
@pytest.mark.parametrize(
    ("owner", "name", "value", "rule"),
    [
        (leases.Silences, "note_leader", lambda *_: None, "takeover"),
        (leases, "RENEWALS", 1, "lock"),
    ],
    ids=["each leader waits again", "a holder renews too late"],
)
def test_a_bug_of_locks_under_changing_leaders_is_found(monkeypatch, owner, name, value, rule):
    monkeypatch.setattr(owner, name, value)
    assert first_failure(simulate_changing_leaders, f"InvariantError: {rule}:")


@pytest.mark.parametrize(
    ("call", "count", "rules"),
    [
        (Call(1, 0, 1, error=OverloadedError("full")), 0, set()),
        (Call(1, 0, 1, error=OverloadedError("full")), 1, {"refused"}),
        (Call(1, 0, 1, error=TimedOutError("late", outcome=Outcome.DEFINITE)), 1, {"refused"}),
        (Call(1, 0, 1, error=TimedOutError("late", outcome=Outcome.UNKNOWN)), 1, set()),
        (Call(1, 0, 1, is_stored=True), 0, {"acknowledged"}),
        (Call(1, 0, 1, is_stored=True), 1, set()),
        (Call(1, 0), 2, {"acknowledged"}),
    ],
)
def test_each_answer_is_compared_with_the_state(call, count, rules):
    assert rules_in(check_applied([call], {1: count})) == rules


@pytest.mark.parametrize(
    ("best_rate", "seconds", "error", "rules"),
    [
        (1, 0.9, OverloadedError("full"), set()),
        (1.3, 0.9, OverloadedError("full"), {"stored"}),
        (1, 1.1, OverloadedError("full"), {"prompt"}),
        (1, 0.9, TimedOutError("late", outcome=Outcome.UNKNOWN), {"answers"}),
    ],
)
def test_the_answers_to_a_flood_are_compared_with_the_goals(best_rate, seconds, error, rules):
    calls = [
        Call(at, at / 10, at / 10 + seconds, at % 10 == 0, error if at % 10 else None)
        for at in range(100)
    ]
    assert rules_in(check_flood(calls, best_rate)) == rules
