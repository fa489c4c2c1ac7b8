"""The rules by which every copy of the state lets runs of jobs begin."""

import math

import pytest

from harness.servers.typed_nodes import Empty
from harness.state.typed_members import Members
from rafthttp import Log, VersionError
from rafthttp.features.cluster_state import ClusterState
from rafthttp.features.jobs.job import Job
from rafthttp.features.jobs.schedules import Every, Once
from rafthttp.features.jobs.state import ONCE_IN_PLANS_SINCE, Plan, Run, Runs
from rafthttp.features.jobs.status import status_of
from rafthttp.raft.types import LogType

YEAR_MS = 365 * 24 * 3600 * 1000


def test_a_run_begins_once_although_leaders_with_different_dates_take_turns() -> None:
    locks = Runs()
    fence, _ = locks.acquire("report", "n1", "request", 10.0)

    def begin(due: int) -> object:
        log = Log(1, 1, LogType.COMMAND, b"", appended_at_ns=due * 1_000_000)
        return locks._run(log, lambda: locks.begin("report", fence, due, again=False), ())

    begin(1)
    right, wrong = 50 * YEAR_MS, 51 * YEAR_MS
    assert [begin(right), begin(wrong)] == ["begun", "begun"]
    assert [begin(right), begin(wrong)] == ["done", "done"]
    assert begin(right + 1000) == "begun"


class Cluster:
    """Two copies of a cluster that began with a release that only has format 1."""

    def __init__(self):
        self.members = Members(Empty, Empty, format_number=1)
        self.call = self.members.call
        self.fence, _ = self.call(ClusterState.acquire, "job", "n1", "request", 10.0)

    def upgrade(self):
        self.members.members[1] = self.members.first.restarted()
        self.members.apply(self.members.first.fsm.activation())

    def begin(self, due):
        return self.call(ClusterState.begin, "job", self.fence, due, again=True)

    def attempt(self, due):
        options = {"schedule": "any", "zone": "UTC", "again": True, "has_paused": False}
        return self.call(ClusterState.begin_attempt, "job", self.fence, due, **options)

    def end(self, due, ending="done", pause=0.0):
        options = {"error": None, "failures": 0, "pause": pause}
        self.call(ClusterState.end_attempt, "job", self.fence, due, ending, **options)


@pytest.mark.slow
def test_attempts_are_recorded_only_when_all_members_know_them() -> None:
    cluster = Cluster()
    with pytest.raises(VersionError):
        cluster.attempt(0)
    cluster.upgrade()
    assert cluster.attempt(0).answer == "begun"
    state = cluster.members.first.fsm.cluster
    for copy in (cluster.members.first.restarted(), cluster.members.replayed()):
        assert (copy.fsm.cluster.plans, copy.fsm.cluster.attempts) == (state.plans, state.attempts)


@pytest.mark.slow
@pytest.mark.parametrize("due", [0, 2000])
@pytest.mark.parametrize("ends", ["before", "after", "never"])
def test_a_run_of_the_earlier_release_begins_again_only_if_it_did_not_end(
    due, ends, monkeypatch
) -> None:
    monkeypatch.setattr(ClusterState, "version", ONCE_IN_PLANS_SINCE - 1)
    cluster = Cluster()
    if due:
        assert cluster.begin(1000) == "done"
    assert cluster.begin(due) == "begun"
    if ends == "before":
        cluster.call(ClusterState.end, "job", due)
    cluster.upgrade()
    cluster.call(ClusterState.declare, {"job": "any"}, [])
    if ends == "after":
        cluster.call(ClusterState.end, "job", due)
    monkeypatch.undo()
    cluster.members.deploy(Empty)
    cluster.upgrade()
    assert cluster.attempt(due).answer == ("begun" if ends == "never" else "done")


@pytest.mark.slow
@pytest.mark.parametrize("once", ["begun", "done"])
def test_the_upgrade_moves_a_run_with_once_into_a_plan(once) -> None:
    cluster = Cluster()
    cluster.begin(0)
    if once == "done":
        cluster.call(ClusterState.end, "job", 0)
    cluster.upgrade()
    for member in (*cluster.members.members, cluster.members.replayed()):
        assert member.fsm.cluster.runs == {}
        assert member.fsm.cluster.plans == {"job": Plan("once", since=0, once=once)}
    assert cluster.attempt(0).answer == once


@pytest.mark.slow
def test_a_run_with_once_that_a_later_attempt_has_finished_stays_done(monkeypatch) -> None:
    monkeypatch.setattr(ClusterState, "version", ONCE_IN_PLANS_SINCE - 1)
    cluster = Cluster()
    cluster.begin(0)  # it is interrupted
    cluster.upgrade()
    assert cluster.attempt(0).answer == "begun"
    cluster.end(0)
    monkeypatch.undo()
    cluster.members.deploy(Empty)
    cluster.upgrade()
    assert cluster.attempt(0).answer == "done"


@pytest.mark.slow
def test_a_member_whose_copy_is_behind_cannot_repeat_a_run_by_the_earlier_rules() -> None:
    cluster = Cluster()
    cluster.upgrade()
    cluster.attempt(0)
    cluster.end(0)
    assert cluster.begin(0) == "not holder"


@pytest.mark.slow
def test_a_run_with_once_under_the_earlier_release_counts_after_any_number_of_others() -> None:
    cluster = Cluster()
    cluster.begin(0)
    cluster.call(ClusterState.end, "job", 0)
    cluster.begin(1)
    cluster.upgrade()
    assert {cluster.attempt(due).answer for due in range(2, 40)} == {"begun"}
    assert cluster.attempt(0).answer == "done"


@pytest.mark.slow
def test_a_schedule_counts_from_its_declaration_unless_the_earlier_release_had_it() -> None:
    cluster = Cluster()
    cluster.upgrade()
    kept, new = cluster.call(ClusterState.declare, {"kept": "a", "new": "a"}, ["kept"])
    assert kept == 0 < new
    changed, same = cluster.call(ClusterState.declare, {"kept": "b", "new": "a"}, ["kept"])
    assert changed > same == new


@pytest.mark.slow
def test_the_next_attempt_waits_for_the_rest_of_the_pause() -> None:
    cluster = Cluster()
    cluster.upgrade()
    cluster.attempt(None)
    cluster.end(None, "failed", pause=3.0)
    permits = [cluster.attempt(None) for _ in range(3)]  # each entry is a second later
    assert [(one.answer, one.seconds) for one in permits] == [
        ("pause", 2),
        ("pause", 1),
        ("begun", 0),
    ]


def test_the_status_shows_what_is_known_of_a_run_of_the_earlier_release() -> None:
    state = Runs()
    state.acquire("job/report", "n1", "request", 10.0)

    def status(schedule, run, now):
        state.runs["job/report"] = run
        job = Job("report", lambda *_: None, schedule, 10.0, retry=True, timeout=math.inf)
        found = status_of(job, state, now, "n2", None)
        return found.outcome, found.runs_on, found.is_overdue

    assert status(Once(), Run(0, is_done=True), 70) == ("done", None, False)
    assert status(Once(), Run(0, is_done=False), 70) == (None, "n1", False)
    assert status(Every(60), Run(60_000, is_done=False), 70) == (None, "n1", False)
    assert status(Every(60), Run(60_000, is_done=False), 130) == (None, "n1", True)
