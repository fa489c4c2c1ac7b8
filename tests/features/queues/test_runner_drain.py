"""No task begins during a drain, or in a release that could misread the state. In virtual time."""

import asyncio
from decimal import Decimal

import msgspec
import pytest

from harness.queues.paused_cluster import begin_drain, end_drain, end_pause, simulated_shops
from harness.state.paused_shops import CentShop, EuroShop, Price
from rafthttp.features.cluster_state import ClusterState
from rafthttp.features.drained_runs import list_task_runs
from rafthttp.features.queues import calls, unserved
from rafthttp.features.queues.consumer import QueueConsumer
from rafthttp.features.queues.report import summarize_queues
from rafthttp.features.queues.terminal import describe

pytestmark = pytest.mark.slow


@pytest.fixture(autouse=True)
def short_patience(monkeypatch):
    monkeypatch.setattr(unserved, "_PATIENCE_SECONDS", 5.0)


@pytest.fixture
def runs():
    """The release and the argument of each run that has begun."""
    return []


@pytest.fixture
def shops(runs):
    """Servers with a task `pay`, which has one attempt, and awaits `shops.work`."""

    def declare(node, release):
        async def pay(amount):
            runs.append((release, amount))
            await shops.work(node)

        pay.__annotations__["amount"] = int if release is CentShop else Price
        node.task(attempts=1)(pay)

    with simulated_shops("tests/features/queues/test_runner_drain.py") as shops:
        shops.declare = declare
        shops.work = lambda _: asyncio.sleep(0)
        yield shops


async def start(shops):
    await shops.start()
    await shops.hosts.until(lambda: count_consumers(shops) == 3, "all servers take tasks")


def count_consumers(shops):
    queue = shops.state.message_queues.get("task/pay")
    return 0 if queue is None else queue.consumers


def waiting_messages(shops):
    return list(shops.state.message_queues["task/pay"].waiting.values())


def status_of_queues(shops):
    return "\n".join(describe(msgspec.to_builtins(summarize_queues(shops.state, 0))))


@pytest.mark.wide
def test_tasks_wait_undelivered_and_begin_with_the_entry_that_ends_the_drain(shops, runs):
    async def main():
        await start(shops)
        await shops.on(0, lambda node: node.enqueue("pay", 1, delay=5))
        await shops.on(0, begin_drain)
        await shops.on(1, lambda node: node.enqueue("pay", 2, key="two"))
        await asyncio.sleep(8)
        await shops.on(1, lambda node: node.enqueue("pay", 2, key="two"))  # still a duplicate
        assert runs == []
        assert [message.times for message in waiting_messages(shops)] == [0, 0]
        assert list_task_runs(shops.state) == []
        await shops.on(0, end_drain)
        await asyncio.sleep(0.5)  # less than a consumer takes to renew its lease
        assert sorted(amount for _, amount in runs) == [1, 2]

    shops.loop.run(main())


@pytest.mark.wide
def test_a_running_task_goes_on_and_the_one_that_it_enqueues_waits(shops, runs):
    async def work(node):
        await asyncio.sleep(5)
        await node.call(CentShop.add, 900)
        await node.enqueue("pay", 2)

    async def main():
        shops.work = work
        await start(shops)
        await shops.on(0, lambda node: node.enqueue("pay", 1))
        await shops.hosts.until(lambda: runs, "the task begins")
        await shops.on(2, begin_drain)
        (run,) = list_task_runs(shops.state)
        assert run.startswith("the task pay (message 1) on ")
        await shops.hosts.until(lambda: not list_task_runs(shops.state), "the task ends")
        await asyncio.sleep(10)
        assert (runs, await shops.total()) == ([(CentShop, 1)], 900)
        assert len(waiting_messages(shops)) == 1

    shops.loop.run(main())


@pytest.mark.wide
def test_a_delivery_that_arrives_after_the_drain_goes_back_without_an_attempt(
    shops, runs, monkeypatch
):
    late = []

    async def main():
        await start(shops)
        with monkeypatch.context() as patch:
            patch.setattr(QueueConsumer, "_deliver", lambda *arguments: late.append(arguments))
            await shops.on(0, lambda node: node.enqueue("pay", 1))
            await shops.hosts.until(lambda: late, "the delivery is on its way")
        await shops.on(0, begin_drain)
        await asyncio.sleep(1)
        QueueConsumer._deliver(*late[0])
        await shops.hosts.until(lambda: waiting_messages(shops), "the message is back")
        (message,) = waiting_messages(shops)
        assert (runs, message.attempts, message.losses) == ([], 0, 0)
        assert list_task_runs(shops.state) == []

    shops.loop.run(main())


@pytest.mark.wide
def test_a_task_expires_during_a_drain(shops, runs):
    async def main():
        await start(shops)
        await shops.on(0, begin_drain)
        await shops.on(0, lambda node: node.enqueue("pay", 1, expires=5))
        await shops.on(0, lambda node: node.enqueue("pay", 2, expires=60))
        await asyncio.sleep(10)
        await shops.on(0, end_drain)
        await asyncio.sleep(1)
        assert (runs, shops.state.message_queues["task/pay"].expired) == ([(CentShop, 2)], 1)

    shops.loop.run(main())


@pytest.mark.wide
def test_the_queues_of_adapters_deliver_and_count_as_no_run(shops):
    async def consume(node):
        delivered = asyncio.Event()
        consumer = QueueConsumer(lambda _: delivered.set())
        consumer.set_prefetch(["celery/mail"], 1)
        consuming = asyncio.create_task(consumer.run(node._ask, "a worker"))
        await node._ask(calls.put("celery/mail", b"goes on"))
        await delivered.wait()
        runs = list_task_runs(shops.state)
        consumer.leave()
        await consuming
        return runs

    async def main():
        await start(shops)
        await shops.on(0, begin_drain)
        assert await shops.on(2, consume) == []

    shops.loop.run(main())


@pytest.mark.wide
def test_a_delayed_entry_ends_neither_a_later_drain_nor_one_with_a_pause(shops):
    def write(command, index):
        return shops.on(2, lambda node: node._typed.calls.call(command, (index,), {}))

    async def main():
        await start(shops)
        first_index = await shops.on(2, begin_drain)
        await shops.on(2, end_drain)
        index = await shops.on(2, begin_drain)
        await write(ClusterState.end_drain, first_index)
        await write(ClusterState.end_pause, 0)
        await shops.pause()
        await write(ClusterState.end_drain, index)
        assert await shops.on(2, begin_drain) == index
        await shops.on(2, end_pause)
        await shops.hosts.until(lambda: not shops.state.is_deploying(), "both end")

    shops.loop.run(main())


@pytest.mark.wide
def test_a_drain_outlasts_restarts_and_the_new_release_runs_the_task_once(shops, runs):
    async def main():
        await start(shops)
        await shops.on(0, begin_drain)
        await shops.on(0, lambda node: node.enqueue("pay", 450))
        await shops.restart(0, 1, 2, release=CentShop, is_killed=True)
        await asyncio.sleep(8)
        await shops.pause()
        await shops.restart(0, 1)
        assert runs == []
        await shops.restart(2)
        await shops.hosts.until(lambda: runs, "the task begins")
        await asyncio.sleep(8)
        assert runs == [(EuroShop, Decimal("4.50"))]

    shops.loop.run(main())


@pytest.mark.wide
def test_without_a_pause_a_release_that_needs_a_trial_begins_no_task(shops, runs, caplog):
    async def main():
        await start(shops)
        await shops.on(0, lambda node: node.enqueue("pay", 450, delay=8))
        for number in range(3):
            await shops.on(number, lambda node: node.raft.snapshot())
        declare = shops.declare
        shops.declare = lambda node, release: release is EuroShop and declare(node, release)
        await shops.restart(2, release=CentShop)  # it delays the activation, and has no task
        await shops.restart(0, 1)
        await asyncio.sleep(15)
        assert (runs, len(waiting_messages(shops))) == ([], 1)
        assert "no consumer" not in status_of_queues(shops)
        assert "no process has the task" not in caplog.text
        await shops.restart(2)
        await shops.hosts.until(lambda: runs, "the task begins")
        assert runs == [(EuroShop, Decimal("4.50"))]

    shops.loop.run(main())


@pytest.mark.wide
@pytest.mark.parametrize("phase", ["pause", "drain"])
def test_a_task_without_a_process_is_reported_only_after_the_deployment(shops, phase, caplog):
    async def main():
        await start(shops)
        await (shops.pause() if phase == "pause" else shops.on(0, begin_drain))
        await shops.on(0, lambda node: node.enqueue("mail"))
        await asyncio.sleep(10)
        assert "no process has the task" not in caplog.text
        assert "no consumer" not in status_of_queues(shops)
        assert shops.hosts.all[-1].node.task.find_unserved() == []
        await shops.on(0, end_pause if phase == "pause" else end_drain)
        await asyncio.sleep(3)
        assert "no process has the task" not in caplog.text
        await asyncio.sleep(5)
        assert "no process has the task 'mail'" in caplog.text
        assert "no consumer" in status_of_queues(shops)
        assert shops.hosts.all[-1].node.task.find_unserved() == ["mail"]

    shops.loop.run(main())
