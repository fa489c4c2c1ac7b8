"""Tasks lose no attempt to a pause, and a release runs none until it is active."""

import asyncio
from contextlib import suppress
from decimal import Decimal

import pytest

from harness.queues.paused_cluster import (
    begin_pause,
    call_outside_run,
    cluster_state_of,
    end_pause,
    simulated_shops,
)
from harness.state.paused_shops import CentShop, EuroShop, Price
from harness.waiting import until
from rafthttp import Client, MissedBroadcastsError, Node, PausedError
from rafthttp.features.jobs.task_settings import TaskSettings
from rafthttp.features.queues import calls

pytestmark = pytest.mark.slow


@pytest.fixture
def runs():
    """The release and the argument of each run that has begun."""
    return []


@pytest.fixture
def shops(runs):
    """Servers with a task `pay`, which has one attempt of one second, and calls `shops.work`."""

    def declare(node, release):
        async def pay(amount):
            runs.append((release, amount))
            state = cluster_state_of(node)
            for consumer in state.consumers.values():
                shops.counts.update((one.attempts, one.losses) for one in consumer.held.values())
            await shops.work(node, release.add, amount)

        pay.__annotations__["amount"] = int if release is CentShop else Price
        node.task(attempts=1, timeout=1)(pay)

    with simulated_shops("tests/features/queues/test_runner_pause.py") as shops:
        shops.declare = declare
        shops.work = Node.call
        shops.counts = set()
        yield shops


async def begin_waiting_task(shops, runs):
    await shops.start()
    await shops.pause()
    await shops.on(0, lambda node: node.enqueue("pay", 900))
    await shops.hosts.until(lambda: runs, "the task begins")
    await asyncio.sleep(0.1)


async def finish(shops):
    def find_done_queue():
        queue = shops.state.message_queues.get("task/pay")
        return queue and queue.done and queue

    return await shops.hosts.until(find_done_queue, "the task is done")


@pytest.mark.wide
def test_a_task_outlasts_its_timeout_in_a_pause_and_goes_on_afterwards(shops, runs):
    async def main():
        await begin_waiting_task(shops, runs)
        await asyncio.sleep(4)
        await shops.on(0, end_pause)
        assert (await finish(shops)).failures == 0
        assert (runs, await shops.total()) == ([(CentShop, 900)], 900)

    shops.loop.run(main())


@pytest.mark.wide
def test_a_task_that_hangs_after_the_pause_still_times_out(shops, runs):
    async def work(*call):
        await Node.call(*call)
        await asyncio.Event().wait()

    async def main():
        shops.work = work
        await begin_waiting_task(shops, runs)
        await shops.on(0, end_pause)
        await asyncio.sleep(2.5)
        (letter,) = shops.state.dead_letters.values()
        assert letter.error == "it took longer than 1 s"

    shops.loop.run(main())


@pytest.mark.wide
@pytest.mark.parametrize(
    "work",
    [
        lambda *call: asyncio.wait_for(Node.call(*call), 0.2),
        call_outside_run,
    ],
    ids=["its own time limit", "a call that does not wait"],
)
def test_a_task_that_fails_by_a_pause_runs_again_only_after_it(shops, runs, work):
    async def main():
        shops.work = work
        await begin_waiting_task(shops, runs)
        await asyncio.sleep(3)
        assert len(runs) == 1
        await shops.on(0, end_pause)
        assert (await finish(shops)).failures == 0
        assert runs == [(CentShop, 900), (CentShop, 900)], "it has run twice"
        assert await shops.total() == 900, "it has paid once"

    shops.loop.run(main())


@pytest.mark.wide
@pytest.mark.parametrize("lock_seconds", [None, 0.1])
def test_a_task_that_waits_for_the_lock_of_a_paused_one_loses_no_attempt(shops, runs, lock_seconds):
    async def work(node, command, amount):
        async with node.lock("account", timeout=lock_seconds if len(runs) == 2 else None):
            await node.call(command, amount)
            await asyncio.sleep(0.3)

    def queue():
        return shops.state.message_queues["task/pay"]

    async def main():
        shops.work = work
        await begin_waiting_task(shops, runs)
        await shops.on(0, lambda node: node.enqueue("pay", 100))
        await asyncio.sleep(0.6)  # the pause ends before the second task's second has passed
        await shops.on(0, end_pause)
        await shops.hosts.until(lambda: queue().done + queue().failures >= 2, "both have ended")
        assert (queue().failures, await shops.total()) == (0, 1000)

    shops.loop.run(main())


@pytest.mark.wide
def test_an_error_after_the_pause_counts_although_the_task_has_waited(shops, runs):
    async def work(*call):
        await Node.call(*call)
        raise ValueError("no receipt")

    async def main():
        shops.work = work
        await begin_waiting_task(shops, runs)
        await shops.on(0, end_pause)
        await shops.hosts.until(lambda: shops.state.dead_letters, "its only attempt has failed")
        assert (len(runs), await shops.total()) == (1, 900)

    shops.loop.run(main())


@pytest.mark.wide
def test_another_error_counts_in_a_pause_too(shops, runs):
    async def work(*_):
        raise ValueError("no such account")

    async def main():
        shops.work = work
        await begin_waiting_task(shops, runs)
        (letter,) = shops.state.dead_letters.values()
        assert letter.error == "ValueError: no such account"

    shops.loop.run(main())


@pytest.mark.wide
@pytest.mark.parametrize(
    ("groups", "is_killed"),
    [
        pytest.param([(0,), (1,), (2,)], False, id="stopped in turn", marks=pytest.mark.wide),
        pytest.param([(0,), (1,), (2,)], True, id="killed in turn", marks=pytest.mark.wide),
        pytest.param([(0, 1, 2)], False, id="stopped together", marks=pytest.mark.wide),
        pytest.param([(0, 1, 2)], True, id="killed together"),
    ],
)
def test_a_waiting_task_runs_in_the_new_release_without_a_loss(
    shops, runs, groups, is_killed, monkeypatch
):
    monkeypatch.setattr(TaskSettings, "from_environment", lambda: TaskSettings(True, 600, ttl=4))

    async def main():
        await begin_waiting_task(shops, runs)
        began = shops.loop.now
        for group in groups:
            await shops.restart(*group, is_killed=is_killed)
        await finish(shops)
        assert shops.loop.now - began < 60
        assert [run for run in runs if run[0] is EuroShop] == [(EuroShop, Decimal(9))]
        assert (shops.counts, await shops.total()) == ({(0, 0)}, Decimal(9))

    shops.loop.run(main())


@pytest.mark.wide
def test_a_release_that_awaits_its_activation_takes_and_sends_none_of_its_values(shops, runs):
    async def receive(node):
        return await anext(node.subscribe("paid", Price))

    async def main():
        await shops.start()
        await shops.pause()
        await shops.restart(0)
        for refused in (
            lambda node: node.enqueue("pay", Decimal(9)),
            lambda node: node.enqueue("pay", Decimal(9), delay=5),
            lambda node: node.publish("paid", Decimal(9)),
        ):
            with pytest.raises(PausedError):
                await shops.on(0, refused)
        await shops.on(0, lambda node: node._ask(calls.put("celery/mail", b"goes on")))
        receiving = asyncio.ensure_future(shops.on(0, receive))
        for _ in range(6):
            await shops.on(1, lambda node: node.enqueue("pay", 900))
        await shops.hosts.until(lambda: len(runs) == 6, "all tasks begin")
        assert set(runs) == {(CentShop, 900)}
        assert sorted(one.limit for one in shops.state.consumers.values()) == [0, 10, 10]
        await asyncio.sleep(0.5)
        await shops.on(1, lambda node: node.publish("paid", 900))
        with pytest.raises(MissedBroadcastsError, match="is of version 1"):
            await receiving

    shops.loop.run(main())


async def test_a_stop_puts_a_thread_back_although_it_catches_all_errors(monkeypatch, caplog):
    monkeypatch.setattr(TaskSettings, "from_environment", lambda: TaskSettings(stop_seconds=3600))
    node = Node(CentShop)

    @node.task(attempts=1)
    def pay() -> None:
        with suppress(Exception):
            client.call(CentShop.add, 1)

    async with node:
        with Client(node) as client:
            await node.call(CentShop.add, 0)
            await begin_pause(node)
            await node.enqueue(pay)
            waits = node.task.runner._runs.values()
            await until(lambda: any(wait.calls for wait in waits), "the task waits")
            await node.job.stop()
        (message,) = cluster_state_of(node).message_queues["task/pay"].waiting.values()
    assert (message.attempts, message.losses) == (0, 0)
    assert [record for record in caplog.records if record.levelname == "ERROR"] == []
