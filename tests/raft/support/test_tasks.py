"""`start_task`: the library works on an event loop whose tasks begin eagerly."""

import asyncio
import inspect

import pytest

from harness.servers.typed_nodes import TypedNodes
from harness.waiting import until
from rafthttp import StateMachine, command
from rafthttp.raft.support.tasks import start_task


class Counter(StateMachine):
    count: int = 0

    @command
    def add(self) -> None:
        self.count += 1


async def test_a_task_comes_from_the_factory_and_can_be_cancelled_before_it_begins():
    created, begun = [], []

    def factory(loop, work, **options):
        created.append(work.__name__)
        return asyncio.eager_task_factory(loop, work, **options)

    async def note(name):
        begun.append(name)
        return name

    asyncio.get_running_loop().set_task_factory(factory)
    unwanted = note("cancelled")
    start_task(unwanted).cancel()
    task = start_task(note("kept"), name="notes")
    assert (created, begun, task.get_name()) == (["note", "note"], [], "notes")
    assert await task == "kept"
    assert begun == ["kept"]
    assert inspect.getcoroutinestate(unwanted) == inspect.CORO_CLOSED


@pytest.mark.wide
async def test_commands_reads_snapshots_locks_and_jobs_work_with_eager_tasks(tmp_path):
    def declare(_, node):
        @node.job(once=True)
        async def add(lock):
            await node.call(Counter.add)

    asyncio.get_running_loop().set_task_factory(asyncio.eager_task_factory)
    async with TypedNodes(tmp_path, Counter, declare=declare) as cluster:
        nodes = list(cluster.running.values())
        await until(lambda: all(node.job.status()[0].outcome == "done" for node in nodes))
        for node in nodes:
            async with node.lock("x", timeout=30, ttl=60):
                before = (await node.read()).count
                await node.call(Counter.add)
                assert (await node.read()).count == before + 1 > 1
            assert (await node.raft.snapshot()).index > 0
