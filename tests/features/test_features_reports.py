"""Which jobs and locks a summary lists, and that its size is bounded."""

import json
from unittest.mock import ANY

import msgspec

from harness.pages import assert_shows, block
from rafthttp.features.cluster_state import ClusterState
from rafthttp.features.jobs.feature import lock_names
from rafthttp.features.jobs.report import summarize_jobs
from rafthttp.features.jobs.state import Run
from rafthttp.features.jobs.status import JobStatus
from rafthttp.features.locks.report import AwaitedLock, HeldLock, LockSummary, summarize_locks
from rafthttp.features.locks.state import Claim
from rafthttp.features.locks.terminal import describe
from rafthttp.http.administrator import PIECE_BYTES

NOW = 1000


def summarize(state, jobs, now):
    hidden = lock_names(state, [job.name for job in jobs])
    return summarize_jobs(jobs), summarize_locks(state, hidden, now)


def state_with(*requests):
    """Return a state with a claim for each name, owner and time in seconds, in this order."""
    state = ClusterState()
    for fence, (name, owner, since) in enumerate(requests, 1):
        state.claims[fence] = Claim(name, owner, f"r{fence}", 10, fence, since * 1000)
        state.queues.setdefault(name, []).append(fence)
    return state


def test_locks_are_ordered_by_their_first_waiter_and_not_by_their_holder():
    state = state_with(
        *[("old", "a", 100), ("alone", "a", 200), ("new", "b", 300)],
        *[("new", "c", 400), ("old", "d", 500), ("new", "e", 600)],
    )
    listed = [AwaitedLock("new", "b", 700, 2, "c", 600), AwaitedLock("old", "a", 900, 1, "d", 500)]
    assert summarize(state, [], NOW)[1] == LockSummary(3, 2, 3, listed, holders=ANY)


def test_the_locks_of_jobs_are_left_out_but_not_an_own_lock_with_their_prefix():
    names = "job/here", "job/elsewhere", "job/17"
    state = state_with(*((name, owner, 100) for owner in "ab" for name in names))
    state.runs["job/elsewhere"] = Run(0, is_done=False)
    _, locks = summarize(state, [JobStatus("here", "always")], NOW)
    listed = [AwaitedLock("job/17", "a", 900, 1, "b", 900)]
    assert locks == LockSummary(1, 1, 1, listed, holders=(HeldLock("job/17", "a", None, None),))


def test_a_wait_is_unknown_without_a_time_and_never_negative():
    state = state_with(("x", "a", 0), ("x", "b", 0), ("y", "a", 0), ("y", "b", NOW + 5))
    listed = summarize(state, [], NOW)[1].listed
    assert [(one.holder_age, one.longest_wait) for one in listed] == [(None, None), (None, 0)]


def test_a_queue_without_its_claims_is_not_listed_while_a_snapshot_is_restored():
    state = state_with(("x", "a", 1), ("x", "b", 2))
    state.claims.clear()
    assert summarize(state, [], NOW)[1].listed == []


def test_jobs_with_trouble_come_first_and_all_are_counted():
    jobs = [JobStatus(f"a{number:03}", "once", outcome="done") for number in range(500, 0, -1)]
    jobs += [
        JobStatus("x", "once", outcome="interrupted"),
        JobStatus("y", "once", outcome="running", is_overdue=True),
        JobStatus("z", "once", outcome="running", failures=2),
    ]
    summary, _ = summarize(ClusterState(), jobs, NOW)
    assert (summary.total, summary.failing, summary.overdue) == (503, 1, 1)
    assert [job.name for job in summary.listed[:5]] == ["z", "y", "x", "a001", "a002"]
    assert len(summary.listed) == 100


def test_a_next_run_that_has_no_date_is_left_out():
    jobs = [JobStatus("a", "every 1e+18 s", next_run=1e18), JobStatus("b", "once", next_run=5.0)]
    assert [job.next_run for job in summarize(ClusterState(), jobs, NOW)[0].listed] == [None, 5]


def test_the_largest_summary_fits_into_an_answer_and_keeps_names_apart():
    texts = [f"\ud800{chr(1) * 2000}{number}" for number in range(150)]
    jobs = [JobStatus(one, one, one, 1.0, one, "failed", one, 1, 2.0) for one in texts]
    beats = [(f"celery/beat:{text}", text, 1) for text in texts]
    state = state_with(*((one, one, 1) for one in texts * 2), *beats)
    summaries = summarize(state, jobs, NOW)
    assert [len({one.name for one in summary.listed}) for summary in summaries] == [100, 10]
    encoded = msgspec.json.encode(summaries)
    assert len(encoded) < 0.7 * PIECE_BYTES
    assert json.loads(encoded)[1]["awaited"] == 150


def test_the_sender_of_a_beat_is_named_without_a_waiter_and_behind_longer_waits():
    state = state_with(
        *[(f"busy{number}", owner, 100) for owner in "ab" for number in range(11)],
        ("celery/beat:shop", "alone", 200),
        ("celery/chord", "worker", 200),
        *[("celery/eu/beat:shop", owner, 300) for owner in ("first", "second")],
    )
    lines = list(describe(msgspec.to_builtins(summarize(state, [], NOW)[1])))
    assert [line.split() for line in lines[-3:]] == [
        ["beat", "sender"],
        ["celery/beat:shop", "alone"],
        ["celery/eu/beat:shop", "first"],
    ]


def test_the_guide_for_beat_shows_the_table_of_senders():
    state = state_with(("celery/beat:shop", "client-4242@web1", 200))
    lines = describe(msgspec.to_builtins(summarize(state, [], NOW)[1]))
    assert_shows(block("docs/redis/celery.md", "sender"), "\n".join(lines))
