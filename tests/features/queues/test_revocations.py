"""A revoked message is due at once, and keeps its mark."""

import random

import pytest

from harness.queues.queue_copy import QueueCopy
from rafthttp.features.queues import calls, records, revocations
from rafthttp.features.queues.records import UNLIMITED

MONTH = 30 * 86400
RETRY = {"delay": MONTH, "is_sequel": True, "length_max": UNLIMITED}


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
        live = queue.waiting | queue.delayed | held | state.dead_letters
        assert all(state.is_revoked(live[number]) == (number in revoked) for number in live)
        assert set().union(*state.revocable.values()) == live.keys() - revoked
        assert all(state.revocable.values())
        assert queue.delayed_bytes == sum(message.cost for message in queue.delayed.values())
