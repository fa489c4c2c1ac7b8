"""How the log, `status` and the metrics warn before a queue is full."""

import msgspec
import pytest

from harness.clocks.log_limit_clock import stop_log_limit_clock
from harness.queues.queue_copy import QueueCopy
from rafthttp.features.queues import calls, fullness
from rafthttp.features.queues.fullness import FullnessWatch
from rafthttp.features.queues.report import queue_metrics, summarize_queues
from rafthttp.features.queues.terminal import describe
from rafthttp.raft.errors import QueueFullError


@pytest.fixture
def clock(monkeypatch):
    return stop_log_limit_clock(monkeypatch)


def summary_of(copy):
    return msgspec.to_builtins(summarize_queues(copy.state, 0))


@pytest.mark.parametrize(("scope", "subject"), [("q", "the queue 'q' is"), (None, "together are")])
@pytest.mark.parametrize(("delay", "kind"), [(0, "Due"), (60, "Delayed")])
def test_either_allowance_warns_while_it_still_has_room(caplog, clock, scope, subject, delay, kind):
    copy = QueueCopy()
    log = FullnessWatch("n1")
    copy.ask(calls.set_limit(scope, 2000))
    for other_delay in [0, 60] * 3:
        copy.put(b"", delay=other_delay)
    log.look(copy.state)
    assert "nearly full" not in caplog.text + "".join(describe(summary_of(copy)))
    copy.put(b"", delay=delay)
    for clock.now in (1, 2, 600, 601):
        log.look(copy.state)
    first, reminder = caplog.messages
    assert first == reminder
    assert f"{subject} nearly full" in first
    assert f"{kind} messages take 1,600 bytes" in first
    status = "".join(describe(summary_of(copy)))
    assert status.count("nearly full") == 1
    assert ("nearly full of delayed messages" in status) == bool(delay)
    metrics = {family.name: list(family.samples) for family in queue_metrics(copy.state, 0)}
    delayed_bytes = 1600 if delay else 1200
    assert metrics["queue_delayed_bytes"] == [("q", delayed_bytes)]
    assert metrics["queues_delayed_bytes"] == [[delayed_bytes]]
    copy.put(b"", delay=delay)


@pytest.mark.parametrize(
    ("scope", "delay", "trouble", "total"),
    [
        ("q", 0, "full; no consumer", None),
        ("q", 60, "full of delayed messages", None),
        (None, 0, "full by the limit of all queues; no consumer", "full"),
        (None, 60, "full by the limit of all queues", "full of delayed messages"),
    ],
)
def test_a_queue_is_full_exactly_while_it_refuses_its_tasks(scope, delay, trouble, total):
    copy = QueueCopy()
    copy.ask(calls.set_limit(scope, 5900))
    task = bytes(600)  # it costs 1,000 bytes, so five fit, and leave 900 free
    for _ in range(5):
        assert "full" not in "".join(describe(summary_of(copy))).replace("nearly full", "")
        copy.put(task, delay=delay)
    with pytest.raises(QueueFullError):
        copy.put(task, delay=delay)
    _, _, row, *rest = describe(summary_of(copy))
    assert row.endswith(f"  {trouble}")
    totals = [line.partition(":")[0] for line in rest]
    assert totals == ([f"All queues together are {total}"] if total else [])

    copy.ask(calls.set_limit(scope, 6000))
    assert "nearly full" in "".join(describe(summary_of(copy)))
    copy.put(task, delay=delay)


def test_a_queue_of_replies_is_not_full_with_the_others():
    copy = QueueCopy()
    copy.ask(calls.set_limit(None, 400))
    copy.put(b"")
    copy.put(b"", "replies", queue_expires=0)
    assert (copy.figures().full, copy.figures("replies").full) == ("all queues", None)


def test_many_full_queues_take_turns_in_a_bounded_log(caplog, clock, monkeypatch):
    monkeypatch.setattr(fullness, "_LINES_MAX", 2)
    copy = QueueCopy()
    log = FullnessWatch("n1")
    for name in "abc":
        copy.ask(calls.set_limit(name, 400))
        copy.put(b"", name)
    for clock.now in (0, 1, 600, 601):
        log.look(copy.state)
    assert [line.split("'")[1] for line in caplog.messages] == ["a", "b", "c", "a"]


def test_status_warns_with_the_figures_of_release_0_7():
    copy = QueueCopy(version=12)
    copy.ask(calls.set_limit("q", 800))
    copy.put(b"")
    copy.put(b"", delay=60)
    summary = summary_of(copy)
    del summary["listed"][0]["delayed_bytes"], summary["listed"][0]["full"]
    assert "800 B of 800 B  nearly full;" in "".join(describe(summary))


@pytest.mark.parametrize("scope", ["q", None])
def test_a_warning_during_an_upgrade_blames_no_consumer_and_hides_no_later_one(caplog, scope):
    copy = QueueCopy(version=12)
    log = FullnessWatch("n1")
    copy.ask(calls.set_limit(scope, 400))
    copy.put(b"", delay=60)
    log.look(copy.state)
    assert "Due and delayed messages take 400 bytes" in caplog.text
    assert "Finish the upgrade" in caplog.text
    copy.upgrade()
    copy.put(b"")
    log.look(copy.state)
    assert "Due messages take 400 bytes" in caplog.text


def test_dropped_replies_are_logged_with_their_remedy_and_fill_no_allowance(caplog, clock):
    copy = QueueCopy()
    log = FullnessWatch("n1")
    copy.ask(calls.set_limit(None, 800))
    for expected_lines in (0, 0, 1, 1):
        copy.wait(1)
        copy.put(b"", queue_expires=0)
        log.look(copy.state)
        assert len(caplog.messages) == expected_lines
    assert "the queue 'q' has lost its oldest" in caplog.text
    assert "ignore_result" in caplog.text
    status = "".join(describe(summary_of(copy)))
    assert "800 B of replies" in status
    assert "nearly full" not in status
    for clock.now in (600, 1200):
        log.look(copy.state)
    copy.wait(3600)
    copy.put(b"", "other")
    FullnessWatch("n2").look(copy.state)
    assert len(caplog.messages) == 2
