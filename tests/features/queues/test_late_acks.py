"""Late acks share an update, but only a few, only briefly, and never at the next task's cost."""

import asyncio
import random
from contextlib import asynccontextmanager

import pytest

from harness.clocks.virtual_time import in_virtual_time
from rafthttp.features.queues import consumer as consumer_module
from rafthttp.features.queues.consumer import QueueConsumer
from rafthttp.features.queues.operations import Receive, Received, Update

INSTANT = 0.001


@pytest.fixture(autouse=True)
def _clock_of_the_loop(monkeypatch):
    monkeypatch.setattr(consumer_module, "read_clock", lambda: asyncio.get_running_loop().time())


class Cluster:
    """Keeps a consumer's prefetch full. A call takes `trip_seconds` in each direction."""

    def __init__(self, trip_seconds):
        self.trip_seconds = trip_seconds
        self.limit = 0
        self.assigned = 0
        self.losses = {}
        self.settled = []
        """Each update with settlements has added a list of their deliveries."""
        self.sent = set()
        """The deliveries whose settlements have left the consumer."""
        self._changed = asyncio.Condition()

    async def ask(self, call):
        operation = call.operation
        if isinstance(operation, Update):
            self.sent.update(settlement.delivery for settlement in operation.settled)
        await asyncio.sleep(self.trip_seconds)
        async with self._changed:
            answer = await self._answer(operation)
        await asyncio.sleep(self.trip_seconds)
        return answer

    async def _answer(self, operation):
        if isinstance(operation, Receive):
            await self._changed.wait_for(lambda: self.assigned > operation.after)
            numbers = range(operation.after + 1, self.assigned + 1)
            return [Received(n, n, "q", b"", 0, self.losses.get(n, 0), 1) for n in numbers]
        if isinstance(operation, Update):
            if operation.wish is not None:
                _, self.limit = operation.wish
            if operation.settled:
                self.settled.append([settlement.delivery for settlement in operation.settled])
            self.assigned = max(self.assigned, sum(map(len, self.settled)) + self.limit)
            self._changed.notify_all()
            return self.assigned
        return 1


@asynccontextmanager
async def consuming(limit, concurrency, queues=("q",), trip_seconds=0, losses=()):
    cluster = Cluster(trip_seconds)
    cluster.losses = dict.fromkeys(losses, 1)
    arrived = asyncio.Queue()
    consumer = QueueConsumer(arrived.put_nowait)
    consumer.set_prefetch(queues, limit, concurrency)
    running = asyncio.create_task(consumer.run(cluster.ask, "a worker"))
    await consumer.drain()
    yield cluster, consumer, arrived
    consumer.leave()
    await running


async def finish(consumer, *numbers):
    for number in numbers:
        consumer.ack_late(number)
        await asyncio.sleep(INSTANT)


@pytest.mark.parametrize(
    ("limit", "concurrency", "shared"),
    [(1, 1, 1), (4, 4, 1), (8, 4, 1), (9, None, 1), (4, 1, 2), (8, 2, 3), (16, 4, 5), (900, 4, 5)],
)
@in_virtual_time
async def test_how_many_acks_share_an_update(limit, concurrency, shared):
    async with consuming(limit, concurrency) as (cluster, consumer, _):
        await finish(consumer, *range(1, 2 + 2 * shared))
        assert list(map(len, cluster.settled)) == [1, shared, shared]


@in_virtual_time
async def test_an_ack_waits_only_within_20_ms_of_the_previous_update():
    async with consuming(16, 4) as (cluster, consumer, _):
        await finish(consumer, 1, 2, 3)
        await asyncio.sleep(0.016)
        assert cluster.settled == [[1]]
        await asyncio.sleep(0.002)
        assert cluster.settled == [[1], [2, 3]]
        await asyncio.sleep(0.02)
        await finish(consumer, 4)
        assert cluster.settled == [[1], [2, 3], [4]]


@pytest.mark.parametrize(
    "change",
    [
        lambda consumer: consumer.ack(9),
        lambda consumer: consumer.requeue(9),
        lambda consumer: consumer.fetch("q"),
        lambda consumer: consumer.set_prefetch(["q", "other"], 16, 4),
        lambda consumer: consumer.set_concurrency(8, is_urgent=False),
        lambda consumer: consumer.begin_stop(),
        lambda consumer: consumer.leave(),
    ],
    ids=["early ack", "requeue", "fetch", "prefetch", "more slots", "stop", "leave"],
)
@in_virtual_time
async def test_another_change_takes_the_waiting_acks_along_at_once(change):
    async with consuming(16, 4) as (cluster, consumer, _):
        await finish(consumer, 1, 2, 3)
        assert cluster.sent == {1}
        change(consumer)
        await asyncio.sleep(INSTANT)
        assert cluster.sent >= {1, 2, 3}


@pytest.mark.parametrize(("may_wait", "settled"), [(True, [[1]]), (False, [[1], [2]])])
@in_virtual_time
async def test_the_end_of_a_begun_task_waits_only_if_it_may(may_wait, settled):
    async with consuming(16, 4) as (cluster, consumer, arrived):
        for _ in range(2):
            consumer.finish(await arrived.get(), may_wait=may_wait)
            await asyncio.sleep(INSTANT)
        assert cluster.settled == settled


@in_virtual_time
async def test_a_drain_returns_only_when_the_waiting_acks_are_committed():
    async with consuming(16, 4) as (cluster, consumer, _):
        await finish(consumer, 1, 2)
        await consumer.drain()
        assert cluster.settled == [[1], [2]]


@in_virtual_time
async def test_no_ack_waits_during_a_stop():
    async with consuming(16, 4) as (cluster, consumer, _):
        consumer.begin_stop()
        await finish(consumer, 1, 2, 3)
        assert cluster.settled == [[1], [2], [3]]


@in_virtual_time
async def test_no_ack_waits_if_consumers_share_the_limit_of_a_queue():
    async with consuming(16, 4, {"q": 0, "limited": 3}) as (cluster, consumer, _):
        await finish(consumer, 1, 2, 3)
        assert cluster.settled == [[1], [2], [3]]


@in_virtual_time
async def test_no_ack_waits_until_a_message_that_has_lost_a_consumer_has_ended():
    async with consuming(16, 4, losses=[3]) as (cluster, consumer, _):
        await finish(consumer, *range(1, 10))
        assert cluster.settled == [[1], [2], [3], [4], [5, 6, 7, 8, 9]]


@pytest.mark.parametrize("seed", range(12))
@in_virtual_time
async def test_acks_never_wait_beyond_their_bound_or_while_a_slot_lacks_its_next_task(seed):
    rng = random.Random(seed)
    slots = rng.choice([1, 2, 4])
    limit = slots * rng.choice([4, 50])
    finished = set()
    waiting_counts = []
    async with consuming(limit, slots) as (cluster, consumer, arrived):

        async def work():
            for _ in range(20):
                number = (await arrived.get()).number
                await asyncio.sleep(rng.choice([0.0013, 0.0031, 0.031]))
                finished.add(number)
                consumer.ack_late(number)

        workers = asyncio.gather(*(work() for _ in range(slots)))
        await asyncio.sleep(0.00005)  # so that no look falls on the instant of an ack
        while not workers.done():
            waiting_counts.append(len(finished - cluster.sent))
            assert arrived.qsize() >= slots
            await asyncio.sleep(0.002)
    assert 0 < max(waiting_counts) <= 4
    assert cluster.sent == finished


async def time_to_drain(ack, slots, trip_seconds, task_seconds):
    async with consuming(4 * slots, slots, trip_seconds=trip_seconds) as (_, consumer, arrived):

        async def work():
            for _ in range(24):
                delivery = await arrived.get()
                await asyncio.sleep(task_seconds)
                ack(consumer, delivery.number)

        clock = asyncio.get_running_loop().time
        began_at = clock()
        await asyncio.gather(*(work() for _ in range(slots)))
        return clock() - began_at


@pytest.mark.parametrize("slots", [1, 4])
@pytest.mark.parametrize("trip_seconds", [0.0005, 0.002, 0.05])
@pytest.mark.parametrize("task_seconds", [0.0003, 0.0021, 0.015])
@in_virtual_time
async def test_a_queue_drains_no_slower_near_or_far(slots, trip_seconds, task_seconds):
    at_once = await time_to_drain(QueueConsumer.ack, slots, trip_seconds, task_seconds)
    shared = await time_to_drain(QueueConsumer.ack_late, slots, trip_seconds, task_seconds)
    assert shared <= at_once + 1e-6
