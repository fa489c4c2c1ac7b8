"""Replies go once their queue has been unused for a time, or beyond their own allowance."""

import random
from io import BytesIO
from unittest import mock

import pytest

from harness.queues.queue_copy import QueueCopy
from harness.stored_states import check_queues
from rafthttp.features.queues import calls, fullest, records, reply_eviction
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


def fill(copy, queues):
    """Add a reply that costs 500 bytes to each queue. Its body is its position."""
    for position, queue in enumerate(queues):
        copy.put(b"%100d" % position, queue, queue_expires=0)


def stored(copy):
    queues = copy.state.message_queues.items()
    return {name: [int(one.body) for one in queue.waiting.values()] for name, queue in queues}


def test_only_beyond_the_room_the_fullest_queue_loses_its_oldest(copy):
    copy.ask(calls.set_limit(None, 2000))
    copy.ask(calls.set_limit("b", 500))
    fill(copy, "abbb")
    assert stored(copy) == {"a": [0], "b": [1, 2, 3]}
    assert copy.state.last_dropped_reply is None
    copy.restart()
    fill(copy, "c")
    assert stored(copy) == {"a": [0], "b": [2, 3], "c": [0]}
    assert copy.figures("b").expired == 1


def test_replies_and_tasks_leave_each_other_their_room(copy):
    copy.ask(calls.set_limit(None, 1000))
    fill(copy, "qqq")
    for delay in (0, 0, 60, 60):
        copy.put(b"9".rjust(100), delay=delay)
    fill(copy, "qq")
    assert stored(copy) == {"q": [9, 9, 0, 1]}


def test_a_reply_that_is_larger_than_the_room_stays_until_the_next(copy):
    copy.ask(calls.set_limit(None, 1000))
    fill(copy, "a")
    copy.put(b"7".rjust(2000), "large", queue_expires=0)
    assert stored(copy) == {"a": [0], "large": [7]}
    fill(copy, "b")
    assert stored(copy) == {"a": [0], "b": [0]}


def test_a_consumer_that_holds_many_replies_costs_other_queues_none(copy):
    copy.ask(calls.set_limit(None, 1000))
    copy.start("hoarder", 9)
    fill(copy, "qqqab")
    assert len(copy.held("hoarder")) == 3
    assert stored(copy) == {"q": [], "a": [3], "b": [4]}


@pytest.mark.slow
@pytest.mark.parametrize("version", [records.FULL_QUEUES_SINCE, records.BUSY_QUEUES_SINCE - 1])
def test_the_activation_drops_no_reply_and_an_excess_goes_in_steps(version, monkeypatch):
    monkeypatch.setattr(reply_eviction, "REMOVALS_MAX", 3)
    copy = QueueCopy(version=version)
    copy.start("caller", 1, ["held"])
    fill(copy, ["held", *"qqqqqq"])
    copy.put(b"", "delayed", delay=60, queue_expires=0)
    copy.ask(calls.set_limit(None, 2000))
    copy.put(b"7".rjust(100), queue_expires=0, is_follow_up=True, length_max=records.UNLIMITED)
    with pytest.raises(QueueFullError):
        copy.put(b"1", "tasks")
    copy.restart()
    copy.upgrade()
    copy.restart()
    copy.put(b"1", "tasks")
    assert (copy.state.reply_bytes, copy.state.delayed_bytes) == (4400, 0)
    fill(copy, "q")
    assert stored(copy)["q"] == [4, 5, 6, 7, 0]
    fill(copy, "q")
    fill(copy, "q")
    assert copy.state.reply_bytes == 1900


@pytest.mark.parametrize("seed", range(2))
def test_the_bytes_of_replies_add_up(copy, seed):
    rng = random.Random(seed)
    copy.ask(calls.set_limit(None, 3000))
    copy.start("caller", 1)
    for _ in range(150):
        match rng.randrange(9):
            case 0 | 1:
                copy.settle("caller", rng.choice(["done", "retry", "dead"]), rng.randrange(2))
            case 2:
                copy.wait(2)
            case 3:
                copy.ask(calls.purge(rng.choice("qrs")))
            case _:
                options = {"key": rng.choice([None, "k"]), "expires": rng.choice([None, 3])}
                copy.put(bytes(rng.randrange(900)), rng.choice("qrs"), queue_expires=3, **options)
        state = copy.state
        check_queues(state)
        assert state.reply_bytes < 3000 + 1300  # the caller may hold one more
        assert state.delayed_bytes == 0


@pytest.mark.slow
def test_a_reply_to_a_full_room_does_not_look_at_every_queue(copy):
    copy.ask(calls.set_limit(None, 100 * 500))
    names = [f"caller-{number}" for number in range(100)]
    fill(copy, [*names, "first"])
    with mock.patch.object(fullest, "heapify", wraps=fullest.heapify) as heapify:
        fill(copy, names * 2)
    assert copy.state.reply_bytes == 100 * 500
    assert 1 <= heapify.call_count <= 10


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(2))
def test_a_copy_drops_the_same_replies_after_a_snapshot(seed, monkeypatch):
    monkeypatch.setattr(fullest, "HEAP_SLACK", 2)
    monkeypatch.setattr(reply_eviction, "_DROPS_PER_COPY", 3)
    rng = random.Random(seed)
    steady = QueueCopy()
    restored = QueueCopy()
    for copy in (steady, restored):
        copy.ask(calls.set_limit(None, 5000))
        copy.start("caller", 3)
    for number in range(80):
        choice = rng.randrange(10)
        queue = rng.choice("qqrstu")
        body = (b"%d" % number).rjust(rng.choice([100, 100, 1500]))
        for copy in (steady, restored):
            if choice == 0:
                copy.settle("caller")
            elif choice == 1:
                copy.ask(calls.purge(queue))
            else:
                copy.put(body, queue, queue_expires=0)
        assert stored(steady) == stored(restored)
        if number % 7 == 0:
            sink = BytesIO()
            restored.fsm.snapshot().persist(sink)
            restored.fsm.restore(BytesIO(sink.getvalue()))
    assert steady.state.last_dropped_reply is not None
