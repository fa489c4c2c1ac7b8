"""Which ends of a delivery count, and how a worker learns of a dead letter."""

import pytest

from harness.queues.queue_copy import QueueCopy
from rafthttp import QueueFullError
from rafthttp.features.cluster_state import ClusterState
from rafthttp.features.queues import calls, records

WAYS_TO_END = {
    "its thread returns": lambda copy: copy.end("x"),
    "its worker leaves": lambda copy: copy.update("x", leaves=True),
    "its worker is killed": lambda copy: copy.lose("x"),
}


@pytest.fixture
def copy():
    copy = QueueCopy()
    copy.put(b"task")
    return copy


@pytest.mark.parametrize(("is_stopping", "dead"), [(True, []), (False, [b"task"])])
def test_only_a_requested_stop_excuses_a_loss(copy, is_stopping, dead):
    for _ in range(5):
        copy.start("x", 1)
        copy.update("x", wish=({}, 0), is_stopping=is_stopping)
        copy.lose("x")
    assert copy.dead() == dead


@pytest.mark.parametrize(
    ("events", "losses"),
    [("pause lose", 0), ("pause renew resume lose", 0), ("pause resume renew lose", 1)],
)
def test_a_pause_excuses_the_loss_of_a_worker_that_was_not_heard_after_it(copy, events, losses):
    steps = {
        "pause": lambda: copy.run(ClusterState.begin_pause),
        "resume": lambda: copy.run(ClusterState.end_pause, copy.state.pause_index),
        "renew": lambda: copy.update("x"),
        "lose": lambda: copy.lose("x"),
    }
    copy.start("x", 1)
    for event in events.split():
        steps[event]()
        copy.restart()
    (message,) = copy.state.message_queues["q"].waiting.values()
    assert (message.attempts, message.losses) == (0, losses)


def test_a_worker_that_ends_by_an_error_counts_for_what_has_begun(copy):
    copy.put(b"prefetched")
    for _ in range(5):
        copy.start("x", 2, concurrency=1)
        copy.update("x", wish=({}, 0))
        copy.end("x", "lost")
        copy.update("x", leaves=True)
    assert copy.dead() == [b"task"]
    assert [message.losses for message in copy.state.message_queues["q"].waiting.values()] == [0]


@pytest.mark.parametrize("way", WAYS_TO_END)
@pytest.mark.parametrize(("event", "delayed", "dead"), [("timeout", 1, 0), ("last timeout", 0, 1)])
def test_a_timeout_counts_once_and_its_message_stays_held(copy, way, event, delayed, dead):
    copy.start("x", 1)
    copy.start("y", 1)
    (message,) = copy.consumer("x").held.values()
    copy.end("x", event, pause_ns=10**9, error="too slow")
    copy.wait(5)
    assert (copy.held("x"), message.attempts) == ([b"task"], 1)
    copy.update("x", is_stopping=True)
    WAYS_TO_END[way](copy)
    figures = copy.figures()
    assert (figures.delayed, figures.dead, figures.failures) == (delayed, dead, 1)
    assert (message.attempts, message.losses, message.error) == (1, 0, "too slow")


def test_a_dead_letter_is_reported_until_a_worker_that_takes_reports_has_done_so(copy):
    copy.join("of 0.6", 9)
    copy.start("x", 1, takes_reports=True)
    copy.ask(calls.set_limit("q", 1))
    copy.work("of 0.6", (copy.consumer("of 0.6").last, "dead", 0, "the cause"))
    copy.ask(calls.purge("q", dead=True))
    copy.lose("x")
    copy.work("of 0.6")
    copy.restart()
    copy.start("y", 1, takes_reports=True)
    (report,) = copy.consumer("y").held.values()
    assert (report.is_report, report.body, report.error) == (True, b"task", "the cause")
    copy.end("y")
    assert (copy.state.queued_bytes, copy.figures().done) == (0, 0)


@pytest.mark.parametrize("events", [["reported"], ["dead", "dead"]])
def test_a_stored_failure_and_a_failed_report_get_no_further_report(copy, events):
    copy.start("x", 1, takes_reports=True)
    for event in events:
        copy.end("x", event)
    assert (copy.dead(), copy.state.queued_bytes) == ([b"task"], 0)


def test_a_purge_keeps_the_reports_while_the_queue_has_dead_letters(copy):
    copy.start("x", 1, takes_reports=True)
    copy.end("x", "dead")
    copy.lose("x")
    assert copy.ask(calls.purge("q")) == 0
    (report,) = copy.state.message_queues["q"].waiting.values()
    assert report.is_report
    copy.ask(calls.purge("q", dead=True))
    assert (copy.ask(calls.purge("q")), copy.state.message_queues) == (1, {})


def test_a_revival_withdraws_the_report_that_still_waits(copy):
    copy.start("x", 1, takes_reports=True)
    copy.end("x", "dead")
    copy.lose("x")
    copy.ask(calls.revive("q"))
    copy.start("y", 9, takes_reports=True)
    assert [message.is_report for message in copy.consumer("y").held.values()] == [False]


def test_a_report_does_not_wait_behind_the_backlog(copy):
    copy.put(b"backlog")
    copy.start("x", 1, takes_reports=True)
    copy.end("x", "dead")
    assert copy.held("x") == [b"task"]


def test_no_limit_refuses_the_next_step_once_all_members_know_that():
    copy = QueueCopy(version=records.ENDINGS_SINCE - 1)
    copy.ask(calls.set_limit("q", 1))
    copy.ask(calls.set_limit(None, 1))
    with pytest.raises(QueueFullError):
        copy.put(b"", is_follow_up=True, length_max=records.UNLIMITED)
    copy.upgrade()
    assert copy.put(b"", is_follow_up=True, length_max=records.UNLIMITED) == 1


def test_an_update_ends_its_consumer_after_the_restore_of_an_earlier_version():
    copy = QueueCopy(version=records.ENDINGS_SINCE - 1)
    copy.join("x", 1)
    assert (copy.update("x"), copy.state.consumers) == (None, {})
