"""Messages of a task that a worker does not know wait aside for one that does."""

from unittest import mock

import pytest

from harness.queues.queue_copy import QueueCopy
from rafthttp.features.queues import calls, lanes, records, refusals

PAUSE_NS = 60 * 10**9


@pytest.fixture
def copy():
    """Return a copy in which the worker "x" has refused the first of 50 messages."""
    copy = QueueCopy()
    for number in range(50):
        copy.put(b"old %d" % number)
    copy.start("x", 1)
    copy.end("x", "refused", label=b"old ", pause_ns=PAUSE_NS, error="unknown")
    return copy


def test_one_refusal_sets_aside_all_that_begin_alike(copy):
    copy.put(b"old but later")
    copy.put(b"mail")
    assert copy.held("x") == [b"mail"]
    assert (copy.figures().waiting, copy.figures().failures, copy.state.timers) == (51, 1, [])


def test_any_other_worker_gets_them_at_once_and_in_order(copy):
    copy.restart()
    copy.start("y", 2)
    copy.join("of 0.6", 1)
    assert (copy.held("y"), copy.held("of 0.6")) == ([b"old 0", b"old 1"], [b"old 2"])


def test_the_worker_tries_one_again_after_its_pause(copy):
    copy.wait(60)
    copy.update("x")
    assert copy.held("x") == []
    copy.wait(1)
    copy.update("x")
    assert copy.held("x") == [b"old 0"]
    copy.ask(calls.purge("q"))
    copy.end("x", "refused", label=b"old ", pause_ns=PAUSE_NS)
    assert copy.figures().oldest_age == 61


def test_a_message_that_fits_neither_of_two_releases_blocks_no_other(copy):
    copy.start("y", 1)
    copy.end("y", "refused", label=b"another error", pause_ns=PAUSE_NS, error="unfit")
    for _ in range(49):
        copy.end("y")
    assert copy.held("x") == copy.held("y") == []
    assert (copy.figures().waiting, copy.figures().failures) == (1, 2)


def test_the_hour_begins_anew_after_a_worker_has_run_the_message(copy):
    copy.start("y", 1)
    (message,) = copy.consumer("y").held.values()
    assert message.refused_ns
    copy.end("y", "retry", pause_ns=PAUSE_NS)
    assert not message.refused_ns


def test_no_message_is_given_up_while_a_worker_that_knows_it_is_merely_busy(copy):
    copy.start("busy", 1)
    copy.wait(7200)
    queue = copy.state.message_queues["q"]
    message = next(iter(queue.waiting.values()))
    assert refusals.time_refused_ns(queue, message, "consumer/x", copy.now_ns) == 0
    copy.lose("busy")
    assert refusals.time_refused_ns(queue, message, "consumer/x", copy.now_ns) == 7200 * 10**9


def test_they_go_on_waiting_rather_than_displace_dead_letters(copy, monkeypatch):
    monkeypatch.setattr(records, "DEAD_MAX", 2)
    copy.wait(7200)
    copy.update("x")
    copy.end("x", "dead", label=b"old ")
    queue = copy.state.message_queues["q"]
    message = next(iter(queue.waiting.values()))
    assert refusals.time_refused_ns(queue, message, "consumer/x", copy.now_ns) == 0


def test_a_harmless_message_is_not_offered_to_every_idle_worker(copy):
    for name in "abcdefgh":
        copy.start(name, 1)
        copy.end(name, "refused", label=b"old ", pause_ns=PAUSE_NS)
    with mock.patch.object(lanes, "choose", wraps=lanes.choose) as choose:
        copy.put(b"mail")
    assert (copy.figures().held, choose.call_count) == (1, 2)


def test_others_get_a_turn_while_they_become_dead_letters(copy):
    copy.wait(3600)
    copy.update("x")
    copy.put(b"mail")
    copy.end("x", "dead", label=b"old ")
    assert (copy.held("x"), copy.dead()) == ([b"mail"], [b"old 0"])


def test_the_labels_of_a_queue_are_bounded_and_end_with_their_worker(copy, monkeypatch):
    monkeypatch.setattr(refusals, "_LABELS_MAX", 3)
    queue = copy.state.message_queues["q"]
    for letter in b"abcdefgh":
        copy.put(bytes([letter]))
        copy.end("x", "refused", label=bytes([letter]), pause_ns=PAUSE_NS)
    assert (len(queue.refusals), len(queue.side_lanes), copy.held("x")) == (4, 4, [])
    copy.lose("x")
    assert queue.refusals == {}
