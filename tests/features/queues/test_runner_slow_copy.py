"""A node whose deliveries do not come keeps its lease only while its copy is catching up."""

import asyncio
from types import SimpleNamespace

import pytest

from harness.clocks.virtual_time import in_virtual_time
from rafthttp.features.queues.operations import Receive, Update
from rafthttp.features.queues.records import Consumer
from rafthttp.features.queues.runner import TaskRunner


@pytest.mark.parametrize(
    ("is_behind", "advances", "gives_up"),
    [(True, True, False), (True, False, True), (False, True, True)],
)
@in_virtual_time
async def test_slow_replication_is_no_stall(is_behind, advances, gives_up):
    in_copy = Consumer(fence=1)
    state = SimpleNamespace(consumer_of=lambda *_: in_copy)
    fsm = SimpleNamespace(awaits_activation=False)
    cluster = SimpleNamespace(
        fsm=fsm, state=state, applied_index=1, wait_until=lambda _: asyncio.sleep(0)
    )
    updates = []

    async def ask(call):
        if isinstance(call.operation, Receive):
            await asyncio.Event().wait()
        if isinstance(call.operation, Update):
            updates.append(call.operation)
            if advances:
                cluster.applied_index += 1
            if not is_behind:
                in_copy.turn = call.operation.turn
        return 1  # the fence, and the number of the assigned delivery

    settings = SimpleNamespace(ttl=10, stop_seconds=1)
    jobs = SimpleNamespace(task_settings=settings, is_stop_requested=True)
    tasks = SimpleNamespace(owner="n1", start=lambda _, work: asyncio.create_task(work))
    runner = TaskRunner({}, cluster, tasks, jobs, None)
    running = asyncio.create_task(runner.run(ask))
    await asyncio.sleep(3 * settings.ttl)
    assert any(update.leaves for update in updates) == gives_up
    running.cancel()
    with pytest.raises(asyncio.CancelledError):
        await running
