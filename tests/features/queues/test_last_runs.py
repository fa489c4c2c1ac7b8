"""The last runs of schedules, and the command that compares, advances and enqueues."""

import random
from collections import Counter

import pytest

from harness.queues.queue_copy import QueueCopy
from rafthttp import QueueFullError
from rafthttp.features.queues import calls, last_runs

HOUR_US = 3600 * 10**6


def declare(copy, schedule="s", **starts_us):
    return copy.ask(calls.declare_schedule(schedule, starts_us))


def bodies_in(copy, name):
    queue = copy.state.message_queues.get(name)
    return [message.body for message in queue.waiting.values()] if queue else []


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(8))
def test_each_run_is_sent_whole_and_once_however_commands_are_delayed_or_repeated(seed):
    chance = random.Random(seed)
    copy = QueueCopy()
    last_run = declare(copy, entry=0)["entry"]
    in_flight = []
    sent = []
    outcomes = Counter()
    for step in range(1, 80):
        seen = declare(copy, entry=step)["entry"]
        assert seen == last_run
        body = b"after %d" % seen
        messages = [calls.put("a", body), calls.publish("t", body), calls.put("b", body)]
        skewed_now = step + chance.randint(-5, 5)
        operations = [message.operation for message in messages]
        in_flight.append(calls.send_run("s", "entry", seen, skewed_now, operations))
        is_full = chance.random() < 0.3
        copy.ask(calls.set_limit("b", 1 if is_full else 0))
        if chance.random() < 0.05:
            copy.restart()
        call = chance.choice(in_flight[-4:])
        run = call.operation
        if not last_run == run.last_run_us < run.run_us:
            outcome = "stale"
            assert copy.ask(call) is False
        elif is_full:
            outcome = "full"
            with pytest.raises(QueueFullError):
                copy.ask(call)
        else:
            outcome = "sent"
            assert copy.ask(call) is True
            sent.append(b"after %d" % last_run)
            last_run = run.run_us
        outcomes[outcome] += 1
        assert (copy.state.last_broadcast == copy.index) == (outcome == "sent")
        assert bodies_in(copy, "a") == bodies_in(copy, "b") == sent
    assert set(outcomes) == {"stale", "full", "sent"}


def test_the_messages_of_a_run_count_together_towards_the_limit_of_their_queue():
    copy = QueueCopy()
    declare(copy, entry=0)
    copy.ask(calls.set_limit("a", 500))
    put = calls.put("a", b"").operation
    with pytest.raises(QueueFullError):
        copy.ask(calls.send_run("s", "entry", 0, 1, [put, put]))
    assert copy.ask(calls.send_run("s", "entry", 0, 1, [put]))


def test_only_an_entry_that_was_removed_an_hour_ago_starts_anew():
    copy = QueueCopy()
    declare(copy, "other", kept=7)
    declare(copy, kept=1, back=1, gone=1)
    declare(copy, kept=2)
    copy.wait(3599)
    assert declare(copy, kept=3, back=3) == {"kept": 1, "back": 1}
    copy.wait(1)
    assert declare(copy, kept=4, back=4, gone=4) == {"kept": 1, "back": 1, "gone": 4}
    copy.wait(10**8)
    assert declare(copy, "other", kept=8) == {"kept": 7}


def test_at_the_limit_removed_entries_make_room_and_others_stay(monkeypatch):
    monkeypatch.setattr(last_runs, "ENTRIES_MAX", 2)
    copy = QueueCopy()
    declare(copy, a=1, b=1)
    declare(copy, a=2, c=2)
    with pytest.raises(QueueFullError, match="at most 2"):
        declare(copy, "other", d=3)
    assert copy.state.last_runs_us == {("s", "a"): 1, ("s", "c"): 2}


def test_a_last_run_is_set_back_only_if_both_sender_and_leader_find_it_far_ahead():
    copy = QueueCopy()
    now = copy.now_ns // 1000
    ahead = now + 2 * HOUR_US
    assert declare(copy, entry=ahead) == {"entry": ahead}
    assert declare(copy, entry=now) == {"entry": now}
    assert declare(copy, entry=now - 2 * HOUR_US) == {"entry": now}
