"""Writes resume under random faults of links, whenever Raft could elect a connected member."""

import pytest

from harness.invariants import InvariantError
from harness.mutants import MUTANTS, planted
from harness.server_simulator.random_links import simulate_random_links
from harness.server_simulator.random_links.oracle import Oracle, find_limit, has_electable_member
from harness.server_simulator.random_links.plan import Fault, Plan, draw_plan

pytestmark = pytest.mark.interpreted

SEEDS = range(500)


def on_links(links, fault):
    return dict.fromkeys(map(tuple, links.split()), fault)


BOTH_NARROW = on_links("ab ac ba ca", Fault.NARROW)
FOUND_PLANS = {
    "streams stall one by one": Plan("abc", BOTH_NARROW, leading_last="c", behind="b"),
    "a snapshot is stuck, and the third voter is unheard": Plan(
        "abc", {("a", "b"): Fault.CUT, ("a", "c"): Fault.NARROW}, behind="c", needs_snapshot=True
    ),
    "a port closes, and the third voter is unheard": Plan(
        "abc", {("a", "b"): Fault.CUT, ("b", "a"): Fault.DROPPED, ("c", "a"): Fault.DROPPED}
    ),
}


@pytest.mark.wide
@pytest.mark.parametrize("name", FOUND_PLANS)
def test_writes_resume_under_a_combination_of_faults(name):
    assert simulate_random_links(1, FOUND_PLANS[name])["a connected member can be elected"]


@pytest.mark.wide
def test_writes_resume_if_only_a_voter_that_gets_the_entries_reaches_a_quorum():
    plan = Plan("abcde", on_links("ac ad ae cd ce de", Fault.NARROW))
    assert plan.connected == ["b"]
    assert simulate_random_links(1, plan)["an outage or an election"]


def tier_of(seed):
    if seed < 2:
        return pytest.mark.slow
    return pytest.mark.wide if seed < 40 else pytest.mark.soak


@pytest.mark.wide
@pytest.mark.parametrize("seed", [pytest.param(seed, marks=tier_of(seed)) for seed in SEEDS])
def test_writes_resume_under_random_faults(seed):
    assert "a connected member can be elected" in simulate_random_links(seed)


@pytest.mark.slow
def test_most_plans_have_a_connected_member_and_few_are_under_a_limit():
    plans = [draw_plan(seed) for seed in SEEDS]
    assert sum(bool(plan.faults and plan.connected) for plan in plans) >= 0.9 * len(plans)
    assert sum(find_limit(plan) is not None for plan in plans) <= 0.05 * len(plans)


def test_a_member_with_a_shorter_log_than_a_needed_partner_is_not_electable():
    plan = Plan("abcde", on_links("ad ae bc bd be cd ce", Fault.CUT))
    assert plan.connected == ["a"]
    logs = dict.fromkeys("abcde", (2, 11))
    assert has_electable_member(plan, logs)
    assert not has_electable_member(plan, logs | {"b": (2, 13)})


def test_writes_that_resume_but_stop_again_are_late():
    oracle = Oracle(Plan("abc", BOTH_NARROW), now=0, term=1, leader="a")
    oracle.note_write(18)
    assert not oracle.is_late(19)
    assert not oracle.is_over(19)
    assert oracle.is_late(21)


@pytest.mark.wide
@pytest.mark.mutant
@pytest.mark.parametrize(
    "mutant", [one for one in MUTANTS if one.expected_of_links], ids=lambda mutant: mutant.name
)
def test_a_planted_bug_is_found(mutant):
    invariant, suits = mutant.expected_of_links

    def search():
        for seed in SEEDS:
            if suits(draw_plan(seed)):
                simulate_random_links(seed)

    with planted(mutant), pytest.raises(InvariantError, match=f"^{invariant}"):
        search()
