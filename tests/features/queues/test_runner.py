"""A process that cannot go on with its tasks gives them back."""

import asyncio
import sys
import threading
from contextlib import suppress

import pytest

from harness.servers.worker_nodes import WorkerNode
from harness.waiting import TIMEOUT_SECONDS, until
from rafthttp import Node, ShutdownError, StateMachine, command
from rafthttp.features.jobs import call
from rafthttp.features.jobs.task_settings import TaskSettings
from rafthttp.features.queues import runner
from rafthttp.host.copy import state_copy
from rafthttp.support import thread_call


class Fragile(StateMachine):
    count: int

    @command
    def add(self) -> None:
        if threading.current_thread() is threading.main_thread() and FAILURES:
            raise FAILURES.pop()
        self.count += 1


FAILURES = []
"""Only the worker's copy raises these, because the member has another thread."""


@pytest.mark.slow
async def test_a_web_worker_without_its_copy_settles_its_tasks_and_then_goes_on(
    monkeypatch, caplog
):
    monkeypatch.setattr(state_copy, "_RELOAD_PAUSES", (0.01, 0.02))
    monkeypatch.setattr(TaskSettings, "from_environment", lambda: TaskSettings(stop_seconds=1))
    monkeypatch.setattr(runner, "_LEAVE_SECONDS", TIMEOUT_SECONDS)
    node = WorkerNode(Fragile)
    began = []
    reattachments = []

    @node.task(attempts=1)
    async def work(how: str) -> None:
        began.append(how)
        if began.count(how) == 1:
            await until(lambda: node._runner.worker.copy_failure, "the copy fails")
            if how == "reads":
                await node.read()
            elif how == "lasts":
                await asyncio.Event().wait()

    async with node:
        cluster = node.member._typed.cluster.state
        copy = node._runner.worker._link._copy
        reattach = copy._reattach
        copy._reattach = reattachments.append
        for how in ("ends", "reads", "lasts"):
            await node.enqueue(work, how)
        await until(lambda: len(began) == 3, "all tasks run")
        FAILURES.append(MemoryError())
        with suppress(ShutdownError):
            await node.call(Fragile.add)
        await until(lambda: not cluster.consumers, "the worker leaves")
        with pytest.raises(ShutdownError, match="for lack of memory"):
            await node.read()
        queue = cluster.message_queues["task/work"]
        assert (queue.done, queue.held, queue.dead) == (1, 0, 0)
        assert "has removed a consumer" not in caplog.text

        copy._reattach = reattach
        reattach(*reattachments)
        await until(lambda: queue.done == 3, "the worker takes tasks again")
        assert sorted(began) == ["ends", "lasts", "lasts", "reads", "reads"]
        assert (await node.read()).count == 1
    assert "loads the state again in 0.01 s" in caplog.text
    assert "Restart the web server" not in caplog.text


@pytest.mark.slow
@pytest.mark.parametrize(
    ("owner", "name", "error"),
    [
        (threading.Thread, "start", MemoryError),
        (runner, "TaskCall", MemoryError),
    ],
)
async def test_a_lack_of_memory_before_a_task_begins_uses_up_no_attempt(
    owner, name, error, monkeypatch
):
    monkeypatch.setattr(call, "THREAD_PAUSE_SECONDS", 0)
    node = Node(Fragile)
    runs = []
    original = getattr(owner, name)

    def fail_once(*_, **__):
        monkeypatch.setattr(owner, name, original)
        runs.append("refused")
        raise error

    @node.task(attempts=1)
    def work() -> None:
        runs.append("ran")

    async with node:
        await node.enqueue(work)
        await until(lambda: runs, "the first run")
        monkeypatch.setattr(owner, name, fail_once)
        await node.enqueue(work)
        await until(lambda: len(runs) == 3, "the second run")
    assert runs == ["ran", "refused", "ran"]


@pytest.mark.slow
async def test_with_little_memory_only_tasks_wait_and_only_for_other_tasks(monkeypatch):
    monkeypatch.setattr(thread_call, "_running", set())
    monkeypatch.setattr(thread_call, "_RESERVE_BYTES", sys.maxsize)
    node = Node(Fragile)
    began = []
    may_end = threading.Event()

    def stay(name):
        began.append(name)
        may_end.wait(TIMEOUT_SECONDS)

    @node.task()
    def work() -> None:
        stay("task")

    async with node, node.lock("report") as lock:
        lasting = asyncio.create_task(lock.to_thread(stay, "lock"))  # a job's thread is like this
        try:
            await until(lambda: began, "the lock's thread runs")
            await node.enqueue(work)
            await until(lambda: "task" in began, "the task runs beside it")
            assert not lasting.done()
            assert await lock.to_thread(int) == 0
            with pytest.raises(RuntimeError, match="too little memory"):
                await thread_call.ThreadCall(int, int, pytest.fail).run("task", takes_turns=True)
        finally:
            may_end.set()
            await lasting
