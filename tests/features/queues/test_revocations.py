"""A revoked message is due at once, keeps its mark, and leaves live messages their room."""

import random

import pytest

from harness.queues.queue_copy import QueueCopy
from harness.stored_states import check_queues
from rafthttp.features.queues import calls, records, revocations
from rafthttp.features.queues.records import REVOKED_HELD_MAX, UNLIMITED
from rafthttp.raft.errors import QueueFullError

MONTH = 30 * 86400
RETRY = {"delay": MONTH, "is_follow_up": True, "length_max": UNLIMITED}


@pytest.fixture
def copy():
    return QueueCopy()


def marks(copy, name="worker"):
    held = copy.consumer(name).held.values()
    return {message.body: copy.state.is_revoked(message) for message in held}


def test_all_messages_with_an_id_become_due_and_no_others(copy):
    copy.put(b"first", delay=MONTH, revocation_id="a")
    copy.put(b"second", "other", delay=1, revocation_id="a")
    copy.put(b"kept", delay=MONTH, revocation_id="b")
    copy.put(b"plain", delay=MONTH)
    copy.restart()
    assert copy.ask(calls.revoke(["a", "a", "unknown"])) == 2
    copy.restart()
    copy.start("worker", 9, ["q", "other"])
    assert marks(copy) == {b"first": True, b"second": True}
    copy.settle("worker")
    copy.wait(MONTH)
    assert marks(copy) == {b"kept": False, b"plain": False}


def test_the_mark_outlasts_a_lost_consumer_and_a_dead_letter(copy):
    copy.start("lost", 9)
    copy.put(b"revoked", revocation_id="a")
    copy.put(b"kept", revocation_id="b")
    copy.ask(calls.revoke(["a"]))
    copy.lose("lost")
    copy.start("worker", 9)
    copy.settle("worker", "dead")
    assert copy.ask(calls.revive("q")) == 2
    assert marks(copy) == {b"revoked": True, b"kept": False}


def test_a_dead_letter_can_be_revoked_before_and_after_its_revival(copy, monkeypatch):
    monkeypatch.setattr(records, "DEAD_MAX", 3)
    copy.start("worker", 9)
    for name in ["evicted", "before", "after", "kept"]:
        copy.put(name.encode(), revocation_id=name)
    copy.settle("worker", "dead")
    copy.ask(calls.revoke(["before"]))
    copy.restart()
    copy.ask(calls.revive("q"))
    copy.ask(calls.revoke(["after"]))
    assert marks(copy) == {b"before": True, b"after": True, b"kept": False}
    copy.settle("worker", "dead")
    copy.ask(calls.purge("q", dead=True))
    assert copy.state.revocable == {}


def test_a_retry_after_the_revocation_is_revoked_but_new_work_is_not(copy):
    copy.start("worker", 9)
    copy.ask(calls.revoke(["a"]))
    copy.put(b"retry", revocation_id="a", **RETRY)
    copy.put(b"new", revocation_id="a")
    copy.put(b"its retry", revocation_id="a", **RETRY)
    copy.wait(1)
    assert marks(copy) == {b"retry": True, b"new": False}


def test_old_revocations_are_forgotten(copy, monkeypatch):
    monkeypatch.setattr(revocations, "RECENT_MAX", 2)
    copy.ask(calls.revoke("abc"))
    copy.put(b"", revocation_id="a", **RETRY)
    copy.wait(3 * 3600)
    copy.put(b"", revocation_id="b", **RETRY)
    copy.wait(1)
    assert copy.figures().delayed == 2
    copy.ask(calls.revoke("d"))
    assert len(copy.state.recent_revocations_ns) == 1


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(2))
def test_the_marks_and_the_index_follow_a_model(copy, seed):
    rng = random.Random(seed)
    ids = {}
    revoked = set()
    copy.start("worker", 2)
    for _ in range(200):
        chosen = rng.choice("abcde")
        match rng.randrange(8):
            case 0:
                copy.ask(calls.revoke([chosen]))
                revoked |= {number for number in ids if ids[number] == chosen}
            case 1:
                copy.settle("worker", rng.choice(["done", "retry", "dead"]), rng.randrange(2))
            case 2:
                copy.wait(2)
            case 3 if chosen == "a":
                copy.ask(calls.purge("q"))
            case _:
                times = {"delay": rng.randrange(9), "expires": rng.choice([None, 3])}
                ids[copy.put(b"", revocation_id=chosen, **times)] = chosen
        state = copy.state
        queue = state.message_queues["q"]
        held = {message.number: message for message in copy.consumer("worker").held.values()}
        live = queue.waiting | queue.delayed | queue.revoked | held | state.dead_letters
        assert all(state.is_revoked(live[number]) == (number in revoked) for number in live)
        assert set().union(*state.revocable.values()) == live.keys() - revoked
        check_queues(state)
        assert not revoked & queue.waiting.keys()
        worker = copy.consumer("worker")
        assert not (queue.waiting and worker.has_room)


def send_and_revoke(copy, count, **options):
    for _ in range(count):
        copy.put(b"", revocation_id="a", **{"delay": MONTH} | options)
    assert copy.ask(calls.revoke(["a"])) == count


@pytest.mark.parametrize("scope", ["q", None])
@pytest.mark.parametrize("delay", [0, MONTH])
def test_revoked_messages_leave_both_allowances_whole(copy, scope, delay):
    copy.ask(calls.set_limit(scope, 800))
    send_and_revoke(copy, 2, delay=delay)
    copy.restart()
    for live_delay in (0, 0, MONTH, MONTH):
        copy.put(b"", delay=live_delay, revocation_id="live")
    figures = copy.figures()
    assert (figures.waiting, figures.size_bytes, figures.revoked_bytes) == (4, 1600, 800)
    assert copy.ask(calls.purge("q")) == 6
    assert copy.state.queued_bytes == copy.state.revoked_bytes == 0


@pytest.mark.parametrize("scope", ["q", None])
def test_revoked_messages_that_nobody_discards_are_bounded_and_stop_no_plain_task(copy, scope):
    copy.ask(calls.set_limit(scope, 800))
    for _ in range(3):
        send_and_revoke(copy, 2)
    with pytest.raises(QueueFullError, match=r"Revoked messages take 2,400 bytes\. Start consum"):
        send_and_revoke(copy, 1)
    for delay in (0, 0, MONTH, MONTH):
        copy.put(b"", delay=delay)


@pytest.mark.parametrize("scope", ["q", None])
def test_revoked_reminders_stop_no_due_task_and_revoked_due_ones_are_bounded(copy, scope):
    copy.ask(calls.set_limit(scope, 800))
    for _ in range(3):
        send_and_revoke(copy, 2)
    send_and_revoke(copy, 2, delay=0)
    with pytest.raises(QueueFullError, match="Revoked messages take 3,200 bytes"):
        send_and_revoke(copy, 1, delay=0)


def test_a_live_message_passes_revoked_ones_of_any_priority(copy):
    copy.join("worker", 1, held_max=1)
    send_and_revoke(copy, 30, priority=9)
    copy.put(b"urgent")
    assert copy.held("worker") == [b""] * REVOKED_HELD_MAX + [b"urgent"]


def test_a_fetch_gets_live_messages_first(copy):
    send_and_revoke(copy, 1)
    copy.put(b"live")
    copy.start("reader", 0, ())
    copy.update("reader", fetches=["q"] * 3)
    assert copy.held("reader") == [b"live", b""]


def test_a_worker_that_is_never_idle_discards_revoked_messages(copy):
    copy.start("worker", 1)
    for _ in range(5):
        copy.put(b"live", priority=9)
    send_and_revoke(copy, 3 * REVOKED_HELD_MAX)
    for _ in range(4):
        copy.settle("worker")
    assert copy.held("worker") == [b"live"]
    assert copy.state.revoked_bytes == 0


def test_a_new_message_is_no_duplicate_of_a_revoked_one(copy):
    send_and_revoke(copy, 1, key="key")
    copy.put(b"new", key="key")
    copy.start("worker", 1)
    assert marks(copy) == {b"new": False, b"": True}


def test_a_revoked_message_that_kills_its_workers_becomes_a_dead_letter(copy):
    send_and_revoke(copy, 1)
    for name in "abcde":
        copy.start(name, 1)
        copy.lose(name)
    assert copy.dead() == [b""]
    assert copy.state.queued_bytes == copy.state.revoked_bytes == 0


@pytest.mark.slow
@pytest.mark.parametrize("version", [records.FULL_QUEUES_SINCE, records.BUSY_QUEUES_SINCE - 1])
def test_revoked_messages_wait_among_live_ones_until_the_activation(version):
    copy = QueueCopy(version=version)
    copy.ask(calls.set_limit("q", 1200))
    copy.start("worker", 1)
    send_and_revoke(copy, 3)
    with pytest.raises(QueueFullError, match="Due messages take 1,200 bytes"):
        copy.put(b"urgent")
    copy.restart()
    copy.upgrade()
    copy.restart()
    copy.put(b"urgent")
    copy.settle("worker")
    assert copy.held("worker") == [b"urgent", b"", b""]
    copy.settle("worker")
    assert copy.state.queued_bytes == copy.state.revoked_bytes == 0
