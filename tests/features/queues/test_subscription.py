"""`publish` and `subscribe` of nodes and clients: order, gaps, types and the end."""

import asyncio
import gc
from contextlib import asynccontextmanager
from dataclasses import dataclass
from decimal import Decimal
from itertools import islice

import pytest

from harness.servers.typed_nodes import Empty, TypedNodes
from harness.waiting import until
from rafthttp import AsyncClient, Client, MissedBroadcastsError, Node, TimedOutError
from rafthttp.features.queues import ring
from rafthttp.features.queues.feature import QueueFeature


@dataclass
class Line:
    text: str
    price: Decimal


@pytest.fixture(params=["node", "client"])
def caller(request):
    return request.param


@asynccontextmanager
async def node_and(caller):
    async with Node() as node, AsyncClient(node) as client:
        yield node, node if caller == "node" else client


async def first(subscription, count):
    return [await anext(subscription) for _ in range(count)]


async def test_subscribers_get_only_their_topic_from_their_beginning_on(caller):
    async with node_and(caller) as (node, who):
        await node.publish("a", "before")
        async with who.subscribe("a") as one, who.subscribe("a") as other:
            for topic, value in [("a", 1), ("b", 2), ("a", {"x": (b"3", None)})]:
                index = await who.publish(topic, value)
            assert await first(one, 2) == await first(other, 2) == [1, {"x": (b"3", None)}]
            assert one.index == index


@pytest.mark.slow
async def test_many_topics_share_one_request_and_miss_nothing(caller):
    async with node_and(caller) as (node, who):
        subscriptions = []
        for number in range(70):
            subscriptions.append(await who.subscribe(f"room/{number}").__aenter__())
            await node.publish(f"room/{number}", number)
        assert [await anext(one) for one in subscriptions] == list(range(70))
        assert node._typed.cluster.state.turns._waiting < 70


async def test_a_subscription_goes_on_behind_an_index_and_repeats_nothing_for_others(caller):
    async with node_and(caller) as (node, who), who.subscribe("a") as early:
        indexes = [await node.publish("a", one) for one in range(3)]
        assert await first(early, 3) == [0, 1, 2]
        assert await first(who.subscribe("a", after=indexes[0]), 2) == [1, 2]
        await node.publish("a", 3)
        assert await anext(early) == 3


async def test_a_slow_subscriber_holds_up_nobody_and_is_told_of_its_gap(caller, monkeypatch):
    async with node_and(caller) as (node, who):
        monkeypatch.setattr(ring, "BROADCASTS_MAX", 3)
        async with who.subscribe("a") as slow, who.subscribe("a") as quick:
            for number in range(9):
                await node.publish("a", number)
                assert await anext(quick) == number
            for behind in (slow, who.subscribe("a", after=0)):
                with pytest.raises(MissedBroadcastsError, match="broadcasts of a may be missing"):
                    await anext(behind)
                assert await first(behind, 3) == [6, 7, 8]


async def test_a_value_has_its_declared_class_and_another_is_an_error_of_its_own(caller):
    async with node_and(caller) as (node, who):
        line = Line("tea", Decimal("1.10"))
        async with who.subscribe("a", list[Line]) as lines:
            await node.publish("a", "no list")
            await who.publish("a", [line])
            with pytest.raises(TypeError):
                await anext(lines)
            assert await anext(lines) == [line]
        with pytest.raises(TypeError, match="set"):
            await who.publish("a", {1})


async def test_a_cancelled_wait_loses_nothing(caller):
    async with node_and(caller) as (node, who), who.subscribe("a") as values:
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(anext(values), 0.001)
        await node.publish("a", 1)
        assert await anext(values) == 1


@pytest.mark.slow
async def test_a_blocking_client_subscribes():
    def use():
        with Client(node) as client, client.subscribe("a") as values:
            client.publish("a", 1)
            client.publish("a", 2)
            return list(islice(values, 2))

    async with Node() as node:
        assert await asyncio.to_thread(use) == [1, 2]


async def test_a_subscription_ends_with_the_web_server_and_when_nothing_refers_to_it():
    async with Node() as node:
        listeners = node._features("a test")[QueueFeature].listeners
        await node.subscribe("a").__aenter__()
        gc.collect()
        await until(lambda: not listeners._listeners, "the listener is removed")
        async with node.subscribe("a") as values:
            node._runner.end_changes()
            assert [one async for one in values] == []


@pytest.mark.wide
@pytest.mark.usefixtures("both_modes")
async def test_one_order_holds_across_a_change_of_leader(tmp_path):
    async with TypedNodes(tmp_path, Empty) as nodes:
        leader = nodes.leader
        node = nodes.running[(leader + 1) % 3]
        async with (
            AsyncClient(node) as client,
            client.subscribe("a") as remote,
            node.subscribe("a") as local,
        ):
            for number in range(40):
                if number == 20:
                    await nodes.stop(leader)
                await client.publish("a", number)
            assert await first(remote, 40) == await first(local, 40) == list(range(40))
        await nodes.stop((leader + 2) % 3)
        async with AsyncClient(node, timeout=0.3) as client:
            with pytest.raises(TimedOutError, match="the subscription has not begun"):
                await anext(client.subscribe("a"))
