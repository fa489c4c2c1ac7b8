"""Drawn mistakes in the variables of hosts lose no write, and split no cluster."""

import shutil
from functools import partial

import pytest

from harness.runs.search import first_failure
from harness.server_simulator.wrong_settings import (
    OUTCOMES,
    simulate_wrong_setting_seeds,
    simulate_wrong_settings,
)
from harness.server_simulator.wrong_settings.plan import Plan, Step
from rafthttp.client import cluster_search
from rafthttp.member import assembly
from rafthttp.member.membership import meetings, ranking, unused_stores
from rafthttp.raft.raft import withhold_vote

pytestmark = pytest.mark.slow


def plan_of(*steps):
    return Plan(("application",) * 3, has_ids=False, cut=1, steps=steps)


@pytest.mark.wide
@pytest.mark.parametrize("seed", range(3))
def test_each_write_is_in_the_one_cluster_or_in_a_named_directory(seed):
    simulate_wrong_settings(seed)


@pytest.mark.wide
def test_a_batch_of_seeds_passes_and_has_every_outcome():
    report = simulate_wrong_setting_seeds(range(3, 53))
    assert not report.failures
    assert [outcome for outcome in OUTCOMES if not report.seen[outcome]] == []


@pytest.mark.wide
def test_a_member_that_has_just_joined_a_recovered_one_does_not_stop_for_an_old_one():
    plan = plan_of(
        *(Step(0, "start", host) for host in range(3)),
        Step(8, "recover", 1),
        Step(0, "start", 1),
        Step(0, "replace", 2),
        Step(0.5, "start", 2),
        Step(0.6, "start", 0),
    )
    assert simulate_wrong_settings(0, plan)["replaced"] == 1


@pytest.mark.wide
def test_a_new_member_forms_the_cluster_once_those_that_it_asks_to_add_it_are_empty():
    alone = ("MEMBERS missing", "DATA_DIR missing")
    plan = plan_of(
        Step(0, "start", 1, alone),
        Step(0, "start", 2, alone),
        Step(1, "start", 0),
        Step(1, "start", 1),
        Step(1, "start", 2),
    )
    assert simulate_wrong_settings(0, plan)["served"]


@pytest.mark.wide
def test_founders_that_ran_alone_before_they_heard_of_their_cluster_still_adopt_it():
    assert simulate_wrong_settings(10135)["served"]


@pytest.mark.wide
def test_members_that_have_stopped_do_not_stop_the_winner_once_they_get_their_list():
    assert simulate_wrong_settings(20094)["served"]


@pytest.mark.wide
def test_a_client_does_not_move_to_the_winner_after_that_has_restarted():
    assert simulate_wrong_settings(5039)["served"]


@pytest.mark.wide
def test_a_joiner_whose_member_stops_for_another_cluster_joins_that_one():
    assert simulate_wrong_settings(7181)["served"]


def delete_stores(data_dir):
    shutil.rmtree(data_dir)
    return data_dir


def rank_by_id(summary):
    return summary.cluster_id


def never_withhold(raft, withholds):
    withhold_vote(raft, withholds=False)


PLANTED_BUGS = {
    "met": (meetings, "why_give_way", lambda *_: None),
    "replaced": (meetings, "withhold_vote", never_withhold),
    "stays": (ranking.ClusterSummary, "replaces", lambda *_: True),
    "client": (cluster_search, "find_rivals", lambda *_: set()),
    "kept": (unused_stores, "_is_of_user", lambda _: False),
    "joined": (unused_stores, "_is_of_user", lambda _: True),
    "nothing deleted": (assembly, "move_aside", delete_stores),
}


@pytest.mark.mutant
@pytest.mark.parametrize("rule", PLANTED_BUGS)
def test_a_planted_bug_is_found(rule, monkeypatch):
    monkeypatch.setattr(*PLANTED_BUGS[rule])
    assert first_failure(simulate_wrong_settings, f"InvariantError: {rule}:") is not None


@pytest.mark.mutant
def test_a_rank_that_ignores_data_is_found(monkeypatch):
    # Few seeds need the rank, because an empty member with a list joins the others in any case.
    itself = ("MEMBERS itself",)
    plan = plan_of(
        Step(0, "start", 0, itself),
        Step(0, "start", 1, itself),
        Step(8, "write", 0),
        Step(1, "start", 0),
        Step(8, "write", 0),
    )
    simulate_wrong_settings(0, plan)
    monkeypatch.setattr(ranking.ClusterSummary, "rank", property(rank_by_id))
    run = partial(simulate_wrong_settings, plan=plan)
    assert first_failure(run, "InvariantError: wins:", tries=20) is not None
