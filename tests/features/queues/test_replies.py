"""Replies go once their queue has been unused for a time."""

import pytest

from harness.queues.queue_copy import QueueCopy
from rafthttp.features.queues import calls, records
from rafthttp.raft.errors import QueueFullError


@pytest.fixture
def copy():
    return QueueCopy()


def reply(copy, queue="q", expires=100):
    copy.put(b"reply", queue, queue_expires=expires)


def check_expires_in(copy, seconds):
    index = copy.index
    copy.wait(seconds - 1)
    assert copy.figures().waiting
    copy.wait(1)
    assert not copy.state.message_queues
    assert copy.state.queued_bytes == 0
    copy.wait(10**6)
    assert copy.index == index + 1


def test_a_further_reply_is_no_use(copy):
    reply(copy)
    copy.wait(60)
    reply(copy)
    copy.restart()
    check_expires_in(copy, 40)


def test_a_declaration_and_a_fetch_are_uses(copy):
    reply(copy)
    reply(copy)
    copy.wait(60)
    copy.ask(calls.declare_replies("q", 100))
    copy.wait(60)
    copy.start("caller", 0, ())
    copy.update("caller", fetches=["q"])
    copy.settle("caller")
    check_expires_in(copy, 100)


@pytest.mark.parametrize("is_lost", [False, True])
def test_the_time_begins_when_the_last_consumer_has_gone(copy, is_lost):
    reply(copy)
    reply(copy)
    copy.start("caller", 1)
    copy.wait(1000)
    assert copy.figures().waiting == 1
    if is_lost:
        copy.lose("caller")
    else:
        copy.update("caller", leaves=True)
    check_expires_in(copy, 100)


def test_other_messages_stay_and_cause_no_entries(copy):
    copy.ask(calls.declare_replies("q", 100))
    copy.put(b"task")
    reply(copy)
    copy.wait(100)
    assert not copy.state.has_removal(2 * copy.now_ns)
    copy.start("worker", 9)
    assert copy.held("worker") == [b"task"]
    assert copy.figures().expired == 1


def test_the_declared_expiry_counts_and_0_means_never(copy):
    for name, expires in {"never": 0, "soon": 5}.items():
        copy.ask(calls.declare_replies(name, expires))
    reply(copy, "never", 5)
    reply(copy, "soon", 0)
    reply(copy, "undeclared", 0)
    copy.wait(10**8)
    assert list(copy.state.message_queues) == ["never", "undeclared"]


def test_queues_that_were_emptied_leave_little_behind_and_cause_no_entries(copy, monkeypatch):
    monkeypatch.setattr(records, "QUEUES_MAX", 5)
    reply(copy)
    for name in map(str, range(100)):
        copy.ask(calls.declare_replies(name, 200))
        reply(copy, name)
        copy.ask(calls.purge(name))
    assert len(copy.state.declared_expiries_ns) == 5
    assert len(copy.state.reply_timers) < 70
    check_expires_in(copy, 100)


def test_queues_of_replies_leave_room_for_queues_of_tasks(copy, monkeypatch):
    monkeypatch.setattr(records, "QUEUES_MAX", 2)
    reply(copy, "first")
    reply(copy, "second", 0)
    with pytest.raises(QueueFullError, match="2 others"):
        reply(copy, "third")
    copy.put(b"task", "mail")
    copy.put(b"task", "reports")
    with pytest.raises(QueueFullError, match="2 others"):
        copy.put(b"task", "images")
