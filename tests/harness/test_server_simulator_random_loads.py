"""Clients keep working under random loads, and the plans, links and oracle that show it."""

import asyncio
import os
import sys
from dataclasses import replace

import pytest

from harness.invariants import InvariantError
from harness.processes.program import Program
from harness.server_simulator.loop import virtual_loop
from harness.server_simulator.random_loads import simulate_random_loads
from harness.server_simulator.random_loads.oracle import (
    History,
    LoadCall,
    find_demands,
    fits,
    judge,
    measure,
)
from harness.server_simulator.random_loads.plan import (
    KIB,
    MANY_READERS,
    MANY_WRITERS,
    MIB,
    READS,
    WRITES,
    Plan,
    draw_plan,
)
from harness.server_simulator.shared_link import SharedLink
from rafthttp import Outcome, OverloadedError, TimedOutError
from rafthttp.client.full_link import FullLink, FullLinkError
from rafthttp.client.member_load import AnswerSize
from rafthttp.client.traffic import Traffic
from rafthttp.http.outgoing.greetings import GreetingClient

pytestmark = pytest.mark.interpreted

PLANS = [draw_plan(seed) for seed in range(300)]

# The disks store four commands a second, so one of each caller takes 25 s, or else 1 s.
TOO_MUCH = Plan(1, 100, ("command",), write_bytes=128 * KIB, disk=512 * KIB)
FITTING = replace(TOO_MUCH, callers=4)

REFUSAL = OverloadedError("too much")
DEFINITE_TIMEOUT = TimedOutError("not sent", outcome=Outcome.DEFINITE)
UNKNOWN_TIMEOUT = TimedOutError("no answer", outcome=Outcome.UNKNOWN)


def make_history(rate=4, errors=(), error_seconds=0.25, **facts):
    """Return 22 s of commands that are stored one after the other, and failures after 8 s."""
    calls = [LoadCall(n, n / rate, (n + 1) / rate, is_stored=True) for n in range(int(22 * rate))]
    applied = {call.number: 1 for call in calls}
    for error in errors:
        calls.append(LoadCall(len(calls), 8.0, 8.0 + error_seconds, error=error))
    history = History(calls, uploaded_bytes=len(applied) * 128 * KIB, applied=applied)
    return replace(history, **facts)


def broken_rules(plan, history):
    return [line.partition(":")[0] for line in judge(plan, history)]


@pytest.mark.parametrize(
    ("history", "rules"),
    [
        (make_history(errors=[REFUSAL] * 500), []),
        (make_history(rate=3), []),
        (make_history(rate=2.5), ["rate"]),
        (make_history(connections=3 * (64 + 2)), []),
        (make_history(connections=3 * (64 + 2) + 1), ["connections"]),
        (make_history(uploaded_bytes=88 * 128 * KIB * 3 // 2), ["uploads"]),
        (make_history(errors=[REFUSAL] * 500 + [UNKNOWN_TIMEOUT] * 4), []),
        (make_history(errors=[REFUSAL] * 500 + [UNKNOWN_TIMEOUT] * 5), ["unknown"]),
        (make_history(errors=[REFUSAL] * 81 + [DEFINITE_TIMEOUT] * 19), []),
        (make_history(errors=[REFUSAL] * 79 + [DEFINITE_TIMEOUT] * 21), ["answers"]),
        (make_history(errors=[REFUSAL] * 100, error_seconds=9), ["answers"]),
        (make_history(errors=[REFUSAL], error_seconds=12), ["normal"]),
        (make_history(has_lost_lock=True), ["lock"]),
        (make_history(elections=1), ["term"]),
        (make_history(later_calls=[LoadCall(999, 32, 32.1, error=REFUSAL)]), ["normal"]),
        (make_history(later_calls=[LoadCall(999, 32, 32.5, True, kind="set")]), []),
        (make_history(later_calls=[LoadCall(999, 32, 34.0, True, kind="set")]), ["normal"]),
        (make_history(applied={}), ["acknowledged"]),
        (make_history(errors=[REFUSAL], applied=dict.fromkeys(range(89), 1)), ["refused"]),
    ],
)
def test_the_oracle_names_exactly_the_broken_rule(history, rules):
    assert broken_rules(TOO_MUCH, history) == rules


def test_no_call_of_a_load_that_fits_may_fail():
    assert broken_rules(FITTING, make_history()) == []
    assert broken_rules(FITTING, make_history(errors=[REFUSAL])) == ["burst"]


def test_served_writes_do_not_hide_that_no_read_is_served():
    plan = replace(TOO_MUCH, kinds=("command", "get"), client_link=MIB)
    (line,) = judge(plan, make_history())
    assert line.startswith("rate: 0.0 reads")


def test_answers_that_come_in_lumps_count_with_their_true_rate():
    calls = [LoadCall(0, began, began + 8, True) for began in (0, 8, 16) for _ in range(32)]
    assert measure(TOO_MUCH, History(calls)).rates == {"writes": 32 / 8}


@pytest.mark.parametrize(
    ("plan", "rate"),
    [
        (MANY_READERS, 1024 / 128),
        (MANY_WRITERS, 512 / 128),
        (replace(MANY_READERS, clients=3), 1024 / 128),
        (replace(MANY_READERS, clients=3, client_hosts=3), 3 * 1024 / 128),
        (replace(MANY_WRITERS, member_link=256 * KIB), 256 / 128),
        (replace(MANY_WRITERS, client_link=128 * KIB), 128 / 128),
        # A lone caller's write passes the link, and only then the disk.
        (replace(MANY_WRITERS, clients=1, client_link=512 * KIB), 1 / (0.25 + 0.25)),
    ],
)
def test_the_best_rate_is_that_of_the_slowest_part(plan, rate):
    (demand,) = find_demands(plan).values()
    assert demand.best_rate == pytest.approx(rate, rel=0.02)


@pytest.mark.wide
@pytest.mark.parametrize(
    "plan",
    [
        replace(MANY_READERS, callers=4, read_bytes=256 * KIB),
        replace(MANY_WRITERS, clients=4),
        Plan(1, 3, WRITES, write_bytes=64 * KIB, member_link=256 * KIB),
    ],
)
def test_a_light_load_reaches_the_best_rate(plan):
    figures = simulate_random_loads(1, plan)
    assert figures.rates == pytest.approx(figures.best_rates, rel=0.1)


def test_a_seed_always_draws_the_same_plan():
    assert draw_plan(7) == PLANS[7] != PLANS[8]


@pytest.mark.wide
def test_a_seed_gives_the_same_history_with_any_hash_seed_process_id_and_host():
    def simulate(hash_seed, process_id, host):
        program = f"""if True:
            from unittest import mock
            from harness.server_simulator.random_loads import Plan, simulate_random_loads
            plan = Plan(2, 2, ("command", "get"), 1 << 16, 1 << 16, client_link=1 << 17)
            with mock.patch("os.getpid", lambda: {process_id}):
                with mock.patch("socket.gethostname", lambda: {host!r}):
                    print(repr(simulate_random_loads(1, plan)))
        """
        return Program.run(
            [sys.executable, "-c", program],
            env={**os.environ, "PYTHONHASHSEED": hash_seed},
            capture_output=True,
            check=True,
            text=True,
        ).stdout

    figures = simulate("1", 7, "a")
    assert "uploaded_bytes" in figures
    assert simulate("2", 4_000_000, "a-longer-name") == figures


def test_the_plans_range_from_light_loads_to_ten_times_too_much():
    backlogs = [demand.backlog_seconds for plan in PLANS for demand in find_demands(plan).values()]
    assert 100 <= sum(map(fits, PLANS)) <= 200
    assert min(backlogs) < 1
    assert max(backlogs) >= 100


def test_the_plans_have_each_kind_alone_and_mixes():
    assert {plan.kinds for plan in PLANS} >= {(kind,) for kind in READS + WRITES}
    assert sum(len(find_demands(plan)) == 2 for plan in PLANS) >= 50


def test_no_drawn_plan_is_too_fast_to_simulate_or_too_slow_for_a_lone_call():
    for plan in PLANS:
        for demand in find_demands(plan).values():
            assert demand.best_rate < 300, plan
            assert demand.lone_seconds < 2, plan


def test_connections_share_a_link_and_a_small_request_passes_a_large_one():
    loop = virtual_loop()
    link = SharedLink(loop, MIB)
    began = loop.now
    seconds = {}

    async def send():
        for name, size_bytes in [("first", MIB), ("second", MIB), ("small", 100)]:
            link.carry(
                lambda _, name=name: seconds.update({name: loop.now - began}), bytes(size_bytes)
            )
        await asyncio.sleep(3)

    try:
        loop.run(send())
    finally:
        loop.close()
    assert seconds == pytest.approx({"first": 2, "second": 2, "small": 0}, abs=0.02)


def tier_of(seed):
    if seed < 3:
        return pytest.mark.slow
    return pytest.mark.wide if seed < 30 else pytest.mark.soak


@pytest.mark.wide
@pytest.mark.parametrize("seed", [pytest.param(seed, marks=tier_of(seed)) for seed in range(300)])
def test_the_cluster_keeps_serving_under_a_random_load(seed):
    assert simulate_random_loads(seed).ends["served"]


@pytest.mark.wide
@pytest.mark.parametrize(
    "seed",
    [
        pytest.param(1118, id="followers and clients get even shares of a disk"),
        pytest.param(1070, id="the latency of the first connections refuses no later call"),
        pytest.param(1064, id="a refused command is not uploaded again with its description"),
        pytest.param(1106, id="a slow upload is not repeated with its description"),
    ],
)
def test_the_cluster_keeps_serving_under_a_load_that_needs_one_rule(seed):
    assert simulate_random_loads(seed).ends["served"]


@pytest.mark.wide
def test_many_readers_of_one_client_are_served_or_refused():
    figures = simulate_random_loads(1, MANY_READERS)
    assert set(figures.ends) == {"served", "OverloadedError definite"}
    assert figures.rates == pytest.approx(figures.best_rates, rel=0.1)


@pytest.mark.wide
def test_the_writes_of_many_clients_wait_their_turn_on_their_first_connections():
    figures = simulate_random_loads(1, MANY_WRITERS)
    assert set(figures.ends) == {"served"}
    assert figures.connections < MANY_WRITERS.clients


@pytest.mark.wide
def test_a_slow_disk_serves_the_callers_of_a_busy_follower_if_the_load_fits():
    assert list(simulate_random_loads(20827000040).ends) == ["served"]


@pytest.mark.wide
def test_the_first_burst_of_a_client_does_not_make_its_link_look_slow():
    plan = Plan(1, 100, ("get",), read_bytes=4 * KIB, client_link=128 * KIB, pause_seconds=0.5)
    assert set(simulate_random_loads(273, plan).ends) == {"served"}


def broken_in_simulation(plan):
    with pytest.raises(InvariantError) as caught:
        simulate_random_loads(1, plan)
    return {line.partition(":")[0] for line in str(caught.value).splitlines()}


@pytest.mark.wide
@pytest.mark.mutant
def test_a_client_that_takes_its_own_queue_for_silence_is_found(monkeypatch):
    def send_at_once(_traffic, _address, _call, send, seconds, _rounds, _limit):
        return send(seconds)

    monkeypatch.setattr(Traffic, "send_call", send_at_once)
    monkeypatch.setattr(GreetingClient, "_limits_connections", True)
    assert broken_in_simulation(MANY_READERS) >= {"rate", "connections", "answers"}


@pytest.mark.wide
@pytest.mark.mutant
def test_a_write_that_loses_its_place_is_found(monkeypatch):
    monkeypatch.setattr(Traffic, "prepare", lambda *_: None)
    assert broken_in_simulation(MANY_WRITERS) >= {"connections", "uploads"}


@pytest.mark.wide
@pytest.mark.mutant
def test_clients_that_never_pause_on_a_full_link_are_found(monkeypatch):
    plan = Plan(40, 1, ("get",), read_bytes=128 * KIB, client_link=256 * KIB)
    assert simulate_random_loads(1, plan).ends["OverloadedError definite"]
    monkeypatch.setattr(FullLink, "size_bytes_max", lambda *_: None)
    assert "rate" in broken_in_simulation(plan)


@pytest.mark.wide
def test_a_client_learns_the_size_of_answers_that_arrive_in_one_piece(monkeypatch):
    sizes = []
    monkeypatch.setattr(AnswerSize, "note", lambda _, size_bytes: sizes.append(size_bytes))
    simulate_random_loads(1, Plan(1, 1, ("query",), read_bytes=100, client_link=16 * KIB))
    assert sizes
    assert max(sizes) < KIB


@pytest.mark.wide
def test_an_answer_that_the_member_keeps_back_does_not_count_as_small(monkeypatch):
    sizes = []
    monkeypatch.setattr(AnswerSize, "note", lambda _, size_bytes: sizes.append(size_bytes))
    monkeypatch.setattr(FullLink, "size_bytes_max", lambda *_: KIB)
    monkeypatch.setattr(FullLink, "refuse", lambda *_: FullLinkError("too large"))
    with pytest.raises(InvariantError, match="OverloadedError"):
        simulate_random_loads(1, Plan(1, 1, ("get",), read_bytes=16 * KIB))
    assert sizes == []
