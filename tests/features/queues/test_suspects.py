"""A message that kills its consumers is found, while the harmless ones keep the pool busy."""

import random

import pytest

from harness.queues.queue_copy import QueueCopy
from harness.suite.sizes import some_quick


@pytest.fixture
def copy():
    return QueueCopy()


def kill_workers(copy, times, limit, **fields):
    for _ in range(times):
        copy.start("killed", limit, **fields)
        copy.lose("killed")


def add_suspect(copy, losses):
    """Leave one waiting message that has lost so many consumers, never alone."""
    copy.put(b"suspect")
    for _ in range(losses):
        copy.start("killed", 2, ["q", "other"])
        copy.put(b"", "other", expires=1)
        copy.wait(1)
        copy.lose("killed")
    assert [message.losses for message in copy.state.message_queues["q"].waiting.values()] == [
        losses
    ]


@pytest.mark.parametrize("kills", [1, 2, 3, 4])
def test_a_worker_that_was_killed_for_its_own_reasons_fills_its_pool(copy, kills):
    for _ in range(64):
        copy.put(b"")
    kill_workers(copy, kills, 64, concurrency=16)
    copy.start("x", 64, concurrency=16)
    assert len(copy.held("x")) == 16


def test_a_message_that_has_not_begun_is_no_suspect(copy):
    for body in (b"runs", b"prefetched", b"prefetched"):
        copy.put(body)
    kill_workers(copy, 5, 4, concurrency=1)
    assert copy.dead() == [b"runs"]
    assert [message.losses for message in copy.state.message_queues["q"].waiting.values()] == [1, 1]


@pytest.mark.parametrize("losses", [1, 2, 3, 4, 5])
@pytest.mark.parametrize("busy_queue", ["q", "r"])
def test_a_suspect_gets_its_turn_although_the_worker_is_always_busy(copy, losses, busy_queue):
    add_suspect(copy, losses)
    copy.start("x", 8, ["r"], concurrency=2)
    for _ in range(8):
        copy.put(b"", "r")
    copy.update("x", wish=({"q": 0, "r": 0}, 8))
    for _ in range(8):
        copy.put(b"", busy_queue)
        copy.end("x")
    assert copy.held("x")[:2] == ([b"suspect"] if losses == 5 else [b"suspect", b""])


def busy_workers(copy, names):
    """Start workers that each run a task without an end, while a message must run alone."""
    add_suspect(copy, 5)
    for name in names:
        copy.put(b"endless", priority=1)
        copy.start(name, 4)


def test_only_one_worker_is_drained_and_not_for_ever(copy):
    busy_workers(copy, "xy")
    copy.put(b"harmless")
    assert (copy.held("x"), copy.held("y")) == ([b"endless"], [b"endless", b"harmless"])
    copy.wait(60)
    copy.update("x")
    assert copy.held("x") == [b"endless", b"suspect"]
    copy.lose("x")
    assert copy.dead() == [b"suspect"]


def test_others_leave_the_drained_worker_a_place_within_the_limit_of_the_queue(copy):
    add_suspect(copy, 5)
    for name in "xy":
        copy.put(b"endless", "r", priority=1)
        copy.join(name, 4, ["q", "r"], held_max=0)
        copy.update(name, wish=({"q": 1, "r": 0}, 4))
    for _ in range(3):
        copy.put(b"harmless")
    copy.wait(60)
    copy.end("y", position=1)
    copy.update("x")
    assert (copy.held("x"), copy.held("y")) == ([b"endless", b"suspect"], [b"endless"])


def test_a_long_suspect_has_its_worker_to_itself_for_only_a_minute(copy):
    add_suspect(copy, 5)
    copy.start("x", 4)
    copy.put(b"harmless")
    assert copy.held("x") == [b"suspect"]
    copy.wait(60)
    copy.update("x")
    assert copy.held("x") == [b"suspect", b"harmless"]


def test_a_suspect_without_an_end_keeps_no_other_waiting_for_ever(copy):
    copy.put(b"endless")
    copy.put(b"other")
    kill_workers(copy, 4, 4)
    copy.start("x", 4)
    assert copy.held("x") == [b"endless"]
    copy.wait(3600)
    copy.update("x")
    assert copy.held("x") == [b"endless", b"other"]


def test_another_worker_is_drained_if_the_first_has_no_free_slot(copy):
    busy_workers(copy, "xy")
    for _ in range(3):
        copy.wait(60)
        copy.update("x", concurrency=1)
        copy.update("y")
    assert copy.held("y") == [b"endless", b"suspect"]


@pytest.mark.parametrize("seed", some_quick(range(20), every=10))
def test_only_the_messages_that_kill_become_dead_letters(copy, seed):
    rng = random.Random(seed)
    slots = rng.choice([1, 2, 9])
    limit = slots * rng.choice([1, 4])
    killers = rng.choice([1, 6])
    bodies = [b"kill"] * killers + [b"good"] * 60
    rng.shuffle(bodies)
    for body in bodies:
        copy.put(body)
    kills = 0
    copy.start("x", limit, concurrency=slots)
    while running := copy.held("x")[:slots]:
        position = rng.randrange(len(running))
        if running[position] == b"kill":
            kills += 1
            copy.lose("x")
            copy.start("x", limit, concurrency=slots)
        else:
            copy.end("x", position=position)
    assert (copy.dead(), copy.figures().done) == ([b"kill"] * killers, 60)
    assert kills <= 6 * killers
