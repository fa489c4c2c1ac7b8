"""A whole simulated site keeps the promises of all its features, and the checks find bugs."""

import asyncio
import random

import pytest

from harness.invariants import InvariantError
from harness.mutants import MUTANTS
from harness.mutants.detection import caught_by_site
from harness.mutants.driver import pauses_count_as_silence
from harness.mutants.mutant import ExpectedSite
from harness.runs.search import first_failure, run_until_seen
from harness.server_simulator.cache_ledger import WRONG_CLOCK
from harness.server_simulator.clock_limit import ClockLimit
from harness.server_simulator.overload import Numbers
from harness.server_simulator.pools.worker import EXITS
from harness.server_simulator.releases import Step
from harness.server_simulator.site import Plan, batches, full_cache, full_queues, simulate_site
from harness.server_simulator.site.plan import OPERATIONS, POOL_STEPS, WORK, draw_plan
from harness.simulate import main
from harness.simulator.faults import Faults
from rafthttp import Node, OverloadedError
from rafthttp.features.cache import clock
from rafthttp.features.queues import consumer
from rafthttp.member.copies.guard import CopyGuard
from rafthttp.raft.errors import ReplicaFailedError
from rafthttp.state.replica.replay import Difference

pytestmark = pytest.mark.interpreted


def follow_until_seen(plan, events, first=0):
    return run_until_seen(lambda seed: simulate_site(seed, plan).seen, events, first)


def rename_a_task_until_a_start_is_refused():
    """In some runs, a snapshot leaves no task to replay."""
    plan = Plan(1, ("enqueue",), (Step(("task",), "together", "crash"),))
    return follow_until_seen(plan, ["refused start"])


@pytest.mark.slow
def test_seeds_combine_each_kind_of_work_with_each_operation():
    plans = [draw_plan(random.Random(seed)) for seed in range(200)]
    pairs = {
        (work, "release" if isinstance(step, Step) else step)
        for plan in plans
        for work in plan.work
        for step in plan.steps
    }
    assert pairs >= {(work, step) for work in WORK for step in ("release", *OPERATIONS)}
    assert pairs >= {("pools", step) for step in ("release", *OPERATIONS, *POOL_STEPS)}
    assert pairs >= {("full stores", step) for step in ("release", *OPERATIONS)}
    assert pairs >= {("batches", step) for step in ("release", *OPERATIONS)}
    assert {plan.members for plan in plans} == {1, 2, 3, 4, 5}


@pytest.mark.wide
@pytest.mark.parametrize("seed", [8, 250, 1083, 1156, 1176, 1177, 1504])
def test_a_site_keeps_all_promises(seed):
    assert simulate_site(seed).acknowledged > 10


@pytest.mark.soak
@pytest.mark.parametrize(
    "seed",
    [
        pytest.param(20819000007, id="a clock that was ahead has run the next jobs"),
        pytest.param(20819000008, id="a member that has left has dated a task"),
    ],
)
def test_an_earlier_clock_causes_no_false_alarm(seed):
    assert simulate_site(seed).acknowledged > 10


@pytest.mark.wide
def test_a_site_keeps_all_promises_while_every_store_is_full():
    plan = draw_plan(random.Random(1000))._replace(
        members=3,
        work=("enqueue", "tasks", "full stores", "pools"),
        steps=("flood", "restore", "restart"),
    )

    def run(seed):
        report = simulate_site(seed, plan)
        assert report.acknowledged > 10
        return report.seen

    exercised = (*full_cache.EVENTS, *full_queues.EVENTS, "members: 3", "operation: restore")
    run_until_seen(run, exercised, first=1000)


@pytest.mark.wide
def test_batches_stay_whole_and_in_order_through_restarts_and_outages():
    follow_until_seen(Plan(3, ("batches",), ("restart", "outage")), batches.EVENTS, first=1)


@pytest.mark.wide
def test_a_wrong_clock_may_end_keys_early_while_a_restore_has_one_voter():
    plan = Plan(3, ("cache",), ("restore",), clock="ahead")
    follow_until_seen(plan, [WRONG_CLOCK])


@pytest.mark.wide
def test_keys_may_then_outlast_their_ttl_by_a_stop_of_all_members(monkeypatch):
    plan = Plan(3, ("cache",), ("restore", "outage", "restore"), clock="ahead")
    tried = []

    def try_seeds():
        for seed in range(85, 145):  # about one history in sixty has the case
            tried.append(seed)
            simulate_site(seed, plan)

    with monkeypatch.context() as patch:
        patch.setattr(ClockLimit, "take_stopped_seconds", lambda _: 0)
        with pytest.raises(InvariantError, match=r"^late:"):
            try_seeds()
    assert simulate_site(tried[-1], plan).seen[WRONG_CLOCK]


@pytest.mark.wide
def test_a_wrong_clock_that_ends_keys_early_among_three_voters_is_found(monkeypatch):
    monkeypatch.setattr(clock, "CLOCKS_MIN", 4)
    plan = Plan(3, ("cache",), ("snapshot",), clock="ahead")
    assert first_failure(lambda seed: simulate_site(seed, plan), "InvariantError: early:")


@pytest.mark.wide
def test_all_kinds_of_work_go_on_through_all_operations():
    steps = [step for step in OPERATIONS if step != "aimed_faults"]
    plan = Plan(1, (*WORK, "pools"), ("poison", *steps))
    exercised = ("acknowledged", "retry", "broadcast", "local read", "stale hit", "task_fault")
    follow_until_seen(plan, (*exercised, "stored"))


@pytest.mark.wide
def test_two_pools_go_on_through_bad_messages():
    exits = [f"worker's exit: {way}" for way in EXITS]
    exercised = ("report", "refused message", "task's timeout", "step of a chain", *exits)
    follow_until_seen(Plan(2, ("pools",), POOL_STEPS), exercised)


@pytest.mark.wide
def test_locks_and_local_reads_go_on_through_the_faults_aimed_at_each_other():
    plan = Plan(3, ("locks", "local reads"), ("aimed_faults",))
    follow_until_seen(plan, ("takeover", "event of local reads"))


@pytest.mark.wide
def test_a_sole_member_whose_replay_differs_serves_again_with_its_previous_release():
    assert rename_a_task_until_a_start_is_refused()["went back"]


@pytest.mark.wide
def test_a_refusal_that_names_no_way_out_is_found(monkeypatch):
    monkeypatch.setattr(Difference, "explain", lambda _: "the replay differs")
    with pytest.raises(InvariantError, match=r"^healed: .*the replay differs"):
        rename_a_task_until_a_start_is_refused()


def test_a_start_that_is_refused_without_a_reason_is_found(monkeypatch):
    async def refuse(_guard):
        raise ReplicaFailedError("the replay differs")

    monkeypatch.setattr(CopyGuard, "check_alone", refuse)
    with pytest.raises(InvariantError, match=r"^false alarm: a refuses to start"):
        simulate_site(0, Plan(1, (), ()))


@pytest.mark.wide
def test_an_idle_consumer_that_writes_too_much_is_found_amid_other_writes(monkeypatch):
    monkeypatch.setattr(consumer, "RENEWALS", 9)
    with pytest.raises(InvariantError, match=r"^idle:"):
        simulate_site(0, Plan(1, ("tasks",), ()))


@pytest.mark.mutant
@pytest.mark.slow
def test_a_leader_that_steps_down_without_a_reason_is_found():
    (mutant,) = (m for m in MUTANTS if m.name == pauses_count_as_silence.__name__)
    plan = Plan(3, (), ("snapshot",) * 10, Faults(stall_rate=10))
    assert caught_by_site(mutant._replace(expected_site=ExpectedSite("steady", plan)))


@pytest.mark.wide
def test_a_refused_command_of_a_flood_that_is_applied_is_found(monkeypatch):
    call = Node.call

    async def apply_and_refuse(node, method, *args):
        result = await call(node, method, *args)
        if method is Numbers.put:
            raise OverloadedError("full")
        return result

    monkeypatch.setattr(Node, "call", apply_and_refuse)
    with pytest.raises(InvariantError, match=r"^refused:"):
        simulate_site(0, Plan(1, (), ("flood",)))


@pytest.mark.slow
def test_a_task_that_outlasts_a_stop_is_found(monkeypatch):
    monkeypatch.setattr(Node, "stop", lambda _: asyncio.sleep(0))
    with pytest.raises(InvariantError, match=r"^stop: a/1 leaves"):
        simulate_site(0, Plan(1, (), ()))


@pytest.mark.wide
def test_a_seed_always_gives_the_same_run(capsys):
    report = simulate_site(1156)
    assert simulate_site(1156) == report
    assert main(["--site", "--first", "1156", "--seeds", "1", "--jobs", "1"]) == 0
    assert f" {report.events} events, 0 failures" in capsys.readouterr().out


@pytest.mark.mutant
@pytest.mark.slow
@pytest.mark.parametrize("mutant", [m for m in MUTANTS if m.expected_site], ids=lambda m: m.name)
def test_a_planted_bug_is_found(mutant):
    failure = caught_by_site(mutant)
    assert failure is not None
    simulate_site(failure.seed, mutant.expected_site.plan)  # passes without the bug
