"""A worker's work for revoked tasks comes in short slices. The clock and the timer are fakes."""

from collections import Counter
from types import SimpleNamespace
from unittest.mock import Mock

import pytest
from celery.utils.collections import LimitedSet
from celery.worker import state
from celery.worker.control import Panel
from kombu.pidbox import Node

from rafthttp.contrib.celery import pacing
from rafthttp.contrib.celery.pacing import RevocationPacer
from rafthttp.contrib.celery.step import WorkerStep

STEP_SECONDS = 0.03


class Loop:
    def __init__(self):
        self.now = 0.0
        self.done = []
        self.pause = None

    def call_after(self, seconds, function):
        self.pause = SimpleNamespace(seconds=seconds, function=function, cancel=Mock())
        return self.pause

    def end_pause(self):
        pause = self.pause
        self.pause = None
        pause.function()

    def run(self, name):
        self.now += STEP_SECONDS
        self.done.append(name)


@pytest.fixture
def loop(monkeypatch):
    loop = Loop()
    monkeypatch.setattr(pacing, "time", SimpleNamespace(monotonic=lambda: loop.now))
    monkeypatch.setattr(state, "total_count", Counter())
    return loop


def test_slices_are_short_and_pauses_long_only_while_tasks_begin(loop):
    pacer = RevocationPacer(loop)
    pacer.add_command([lambda: loop.run("part")] * 5)
    assert loop.done == ["part"] * 2
    pacer.add_discard(lambda: loop.run("discard"))
    state.total_count["live"] += 1
    loop.end_pause()
    assert loop.done[2:] == ["discard", "part"]
    assert loop.pause.seconds == pytest.approx(8 * STEP_SECONDS)
    loop.end_pause()
    assert len(loop.done) == 6
    assert loop.pause.seconds < STEP_SECONDS
    loop.end_pause()
    assert loop.pause is None


def test_the_work_goes_on_after_an_error_and_a_cleared_timer(loop):
    pacer = RevocationPacer(loop)
    with pytest.raises(ZeroDivisionError):
        pacer.add_command([lambda: 1 / 0, lambda: loop.run("part")])
    loop.pause = None
    pacer.resume()
    loop.end_pause()
    assert loop.done == ["part"]


@pytest.mark.parametrize("method", ["revoke", "terminate"])
def test_a_large_command_holds_at_once_and_is_stored_in_parts(loop, monkeypatch, method):
    monkeypatch.setattr(state, "revoked", LimitedSet())
    monkeypatch.setattr(state, "requests", {"99": "a running task"})
    step = WorkerStep(Mock(timer=loop))
    ids = list(map(str, range(100)))

    def dispatch(arguments, **_):
        assert arguments["signal"] == "KILL"
        loop.run(arguments["task_id"])

    step._dispatch_command(dispatch, method=method, arguments={"task_id": ids, "signal": "KILL"})
    assert set(state.revoked) == set(ids)
    assert loop.done == [["99"], ids[:5], ids[5:10]]
    while loop.pause:
        loop.end_pause()
    assert sorted(task_id for part in loop.done for task_id in part) == sorted(ids)


@pytest.mark.parametrize("terminate", [False, True])
def test_a_large_command_gets_the_reply_of_celery_before_its_parts(loop, monkeypatch, terminate):
    monkeypatch.setattr(state, "revoked", LimitedSet())
    backend = Mock(get_state=lambda task_id: loop.run(task_id) or "PENDING")
    backend.mark_as_revoked = lambda task_id, **_: loop.run(task_id)
    panel = SimpleNamespace(app=SimpleNamespace(backend=backend))
    arguments = {"task_id": list(map(str, range(100))), "terminate": terminate}
    node = Node("worker", state=panel, handlers=Panel.data, mailbox=Mock())
    node.reply = send_reply = Mock()
    WorkerStep(Mock(timer=loop))._adapt_commands(node)
    route = {"exchange": "replies", "routing_key": "caller"}
    node.dispatch(method="revoke", arguments=arguments, reply_to=route, ticket="ticket")
    assert len(set(loop.done)) <= 5
    expected = Panel.data["revoke"](panel, **arguments)
    send_reply.assert_called_once_with({"worker": expected}, ticket="ticket", **route)
