"""No limit deletes the dead letter of a `@node.task`. Once they fill their room, they refuse."""

import msgspec
import pytest

from harness.queues.queue_copy import QueueCopy
from rafthttp import QueueFullError, StateMachine, command
from rafthttp.features.queues import calls, records
from rafthttp.features.queues.fullness import FullnessWatch
from rafthttp.features.queues.report import queue_metrics, summarize_queues
from rafthttp.features.queues.terminal import describe

MAIL = "task/mail"
COST = records.MESSAGE_COST_BYTES
"""A message with an empty body costs this much."""


class Shop(StateMachine):
    @command
    def order(self) -> None:
        self.enqueue("mail")


def fail(copy, queue, count, **options):
    """Add messages one by one, and make each a dead letter."""
    copy.start("x", 1, [queue])
    for _ in range(count):
        copy.put(b"", queue, **options)
        copy.end("x", "dead")
    copy.update("x", leaves=True)


@pytest.mark.parametrize(("limit", "value"), [("DEAD_MAX", 2), ("DEAD_BYTES_MAX", 2 * COST)])
def test_kept_letters_neither_give_way_nor_displace_others(monkeypatch, limit, value):
    monkeypatch.setattr(records, limit, value)
    copy = QueueCopy()
    fail(copy, "celery/a", 1)
    fail(copy, MAIL, 5, expires=1)
    assert copy.figures("celery/a").dead == 1
    for name in ("celery/b", "celery/c", "celery/d", "celery/d"):
        fail(copy, name, 1)
    copy.wait(10**7)
    copy.ask(calls.purge(MAIL))
    copy.restart()
    assert (copy.figures(MAIL).dead, len(copy.dead())) == (5, 5 + 2)


def test_version_18_deletes_them_and_the_activation_keeps_those_that_are_left(monkeypatch):
    monkeypatch.setattr(records, "DEAD_MAX", 3)
    copy = QueueCopy(version=18)
    copy.ask(calls.set_limit(MAIL, COST))
    fail(copy, "celery/a", 1)
    fail(copy, MAIL, 5)
    assert copy.figures(MAIL).dead == 2
    copy.upgrade()
    fail(copy, "celery/a", 5)
    assert (copy.figures(MAIL).dead, copy.figures("celery/a").dead) == (2, 3)


@pytest.mark.parametrize("scope", [MAIL, None])
@pytest.mark.parametrize("cure", [calls.revive(MAIL), calls.purge(MAIL, dead=True)])
def test_a_full_room_refuses_only_new_tasks_until_the_cure(scope, cure):
    copy = QueueCopy(Shop)
    copy.ask(calls.set_limit(scope, 3 * COST))
    fail(copy, MAIL, 3)
    for delay in (0, 60):
        with pytest.raises(QueueFullError, match=r"3 dead letters .* Revive them .* or purge them"):
            copy.put(b"", MAIL, delay=delay)
    fail(copy, MAIL, 3, is_follow_up=True)  # a running task has twice the room
    with pytest.raises(QueueFullError, match="6 dead letters"):
        copy.put(b"", MAIL, is_follow_up=True)
    fail(copy, MAIL, 1, is_follow_up=True, length_max=records.UNLIMITED)  # its next step
    copy.run(Shop.order)
    copy.start("x", 1, [MAIL])
    copy.end("x", "retry")
    copy.end("x")
    assert copy.ask(cure) == 7
    while copy.held("x"):
        copy.end("x")
    copy.put(b"", MAIL)


def test_the_room_of_all_queues_refuses_only_those_that_have_kept_letters():
    copy = QueueCopy()
    copy.ask(calls.set_limit(None, 3 * COST))
    fail(copy, "celery/a", 4)
    fail(copy, MAIL, 2)
    fail(copy, "task/print", 1)
    for name in (MAIL, "task/print"):
        with pytest.raises(QueueFullError, match="those of all tasks take 1,200"):
            copy.put(b"", name)
    copy.put(b"", "task/healthy")
    copy.put(b"", "celery/a")


@pytest.mark.parametrize("scope", [MAIL, None])
def test_operators_are_warned_before_the_refusal(caplog, scope):
    copy = QueueCopy()
    copy.ask(calls.set_limit(scope, 5 * COST))

    def read_status():
        FullnessWatch("n1").look(copy.state)
        return "".join(describe(msgspec.to_builtins(summarize_queues(copy.state, 0))))

    fail(copy, MAIL, 3)
    assert "nearly full" not in read_status()
    assert not caplog.messages
    fail(copy, MAIL, 1)
    assert read_status().count("nearly full of dead letters") == 1
    (line,) = caplog.messages
    assert "take 1,600 bytes. At 2,000 bytes" in line
    metrics = {family.name: list(family.samples) for family in queue_metrics(copy.state, 0)}
    assert (metrics["queue_kept_bytes"], metrics["queues_kept_bytes"]) == ([(MAIL, 1600)], [[1600]])
    fail(copy, MAIL, 1)
    assert "full of dead letters" in read_status()
    assert "nearly" not in read_status()
    with pytest.raises(QueueFullError):
        copy.put(b"", MAIL)
