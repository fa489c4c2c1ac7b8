"""A client stays with its cluster, and follows when another one has replaced it.

`tests/harness/test_server_simulator_two_clusters.py` has the rules that need names or a clock.
"""

import asyncio
import os
import random
from contextlib import AsyncExitStack, asynccontextmanager

import pytest

from harness.relays.server import RelayServer, connect, relay
from harness.servers.in_process import address_of, loopback_listener
from harness.servers.streaming_clients import Tally
from harness.waiting import TIMEOUT_SECONDS
from rafthttp import AsyncClient, Client, LockLostError, Node, Outcome
from rafthttp.client import internals
from rafthttp.client.known_cluster import KnownCluster, LastCluster, OtherClusterError
from rafthttp.client.remote import RemoteMember
from rafthttp.contrib.clients import cluster_for
from rafthttp.http import Listener
from rafthttp.http.cluster_view import NAMELESS, ClusterView


class Address:
    """Leads to whichever node the test chooses."""

    def __init__(self, node_address):
        self.target = node_address
        self.socket = loopback_listener()
        self.address = address_of(self.socket)
        self.server = RelayServer(self._serve)

    async def _serve(self, reader, writer):
        await relay((reader, writer), await connect(self.target))

    async def lead_to(self, node_address):
        self.target = node_address
        await self.server.end_connections()


@asynccontextmanager
async def two_clusters():
    """Yield two nodes that each run alone, their addresses, and two that lead to the first."""
    async with AsyncExitStack() as stack:
        nodes, direct = [], []
        for _ in range(2):
            node = await stack.enter_async_context(Node(Tally, id="n1", address="127.0.0.1:1"))
            listener = await stack.enter_async_context(Listener(node.handler, "127.0.0.1", 0))
            await node.read()
            nodes.append(node)
            direct.append(f"127.0.0.1:{listener.port}")
        listed = [Address(direct[0]), Address(direct[0])]
        for address in listed:
            await address.server.listen(address.socket)
            stack.push_async_callback(address.server.close)
        yield nodes, direct, listed


def connect_to(listed, kind=AsyncClient):
    return kind([one.address for one in listed], timeout=TIMEOUT_SECONDS)


def changes(caplog):
    return [text for text in caplog.messages if "changes to the cluster" in text]


@pytest.mark.parametrize("calls", [1, pytest.param(20, marks=pytest.mark.slow)])
async def test_no_call_goes_to_another_cluster_while_the_own_one_answers(calls, caplog):
    async with two_clusters() as ((own, other), direct, listed), connect_to(listed) as client:
        for _ in range(calls):  # many calls open a stream
            await client.call(Tally.add)
        await listed[0].lead_to(direct[1])
        order = client.internals.get_background().sender._order
        async with asyncio.timeout(TIMEOUT_SECONDS):
            while "a member of another cluster at " + listed[0].address not in caplog.text:
                # If its stream breaks during a call, the client stays at the second address.
                order.prefer(listed[0].address)
                calls += 1
                assert await client.call(Tally.add) == calls
        assert await client.call(Tally.get) == calls
        assert (own.state.value, other.state.value) == (calls, 0)
        assert not changes(caplog)


@pytest.mark.wide
async def test_a_client_follows_a_new_cluster_with_a_warning_and_without_its_locks(caplog):
    async with two_clusters() as ((old, new), direct, listed), AsyncExitStack() as stack:
        client = connect_to(listed, Client)
        stack.push_async_callback(asyncio.to_thread, client.close)

        def hold_through_the_change():
            with client.lock("a", ttl=600):
                client.call(Tally.add)
                for address in listed:
                    asyncio.run_coroutine_threadsafe(address.lead_to(direct[1]), loop).result()
                assert client.call(Tally.get) == 0

        loop = asyncio.get_running_loop()
        with pytest.raises(LockLostError):
            await asyncio.to_thread(hold_through_the_change)
        assert await asyncio.to_thread(client.call, Tally.add) == 1
        (warning,) = changes(caplog)
        assert f"changes to the cluster {new.cluster_id}" in warning
        assert f"leaves the cluster {old.cluster_id}" in warning
        await listed[0].lead_to(direct[0])  # the old cluster is back, and now the stranger
        assert await asyncio.to_thread(client.call, Tally.add) == 2
        assert old.state.value == 1


@pytest.mark.wide
async def test_a_subscription_goes_on_in_the_new_cluster():
    async with (
        two_clusters() as ((_, new), direct, listed),
        connect_to(listed) as client,
        client.subscribe("news") as news,
    ):
        for address in listed:
            await address.lead_to(direct[1])
        await client.call(Tally.get)
        await new.publish("news", "from the new cluster")
        assert await anext(news) == "from the new cluster"


@pytest.mark.slow
async def test_a_forked_child_begins_with_the_cluster_of_its_parent(monkeypatch):
    async with two_clusters() as ((own, other), direct, listed), connect_to(listed) as client:
        await client.call(Tally.add)
        await listed[0].lead_to(direct[1])
        with monkeypatch.context() as patch:
            patch.setattr(internals, "generation", lambda: -os.getpid())
            await client.call(Tally.add)
            await client.close()
        assert (own.state.value, other.state.value) == (2, 0)


@pytest.mark.slow
@pytest.mark.usefixtures("own_adapters")
async def test_the_two_clients_of_an_adapter_know_the_same_cluster():
    async with two_clusters() as ((own, other), direct, listed):
        cluster = cluster_for([one.address for one in listed], timeout=TIMEOUT_SECONDS)
        await asyncio.to_thread(cluster.blocking.set, "first", 1)
        await listed[0].lead_to(direct[1])
        await cluster.async_client.call(Tally.add)
        assert (own.state.value, other.state.value) == (1, 0)


def test_a_member_without_a_cluster_serves_only_a_client_that_has_none():
    cluster = KnownCluster(LastCluster())
    cluster.admit("a", ClusterView(None))
    assert not cluster.note_answer("a")
    cluster.learn(ClusterView("first"))
    with pytest.raises(OtherClusterError, match="has not formed or joined") as caught:
        cluster.admit("b", ClusterView(None))
    assert caught.value.outcome is Outcome.DEFINITE
    cluster.admit("c", NAMELESS)


@pytest.mark.parametrize("seed", range(50))
def test_the_first_answer_decides_and_no_earlier_connection_to_a_stranger_stays(seed):
    chance = random.Random(seed)
    views = {address: ClusterView(chance.choice(["x", "y", ""])) for address in "abcd"}
    cluster, connected = KnownCluster(LastCluster()), set()
    cluster.drop_connections = connected.clear
    first = None
    for address in chance.choices("abcd", k=20):
        cluster_id = views[address].cluster_id
        if first and cluster_id not in (first, ""):
            with pytest.raises(OtherClusterError):
                cluster.admit(address, views[address])
            continue
        cluster.admit(address, views[address])
        connected.add(cluster_id)
        if chance.random() < 0.3:
            cluster.note_answer(address)
            first = first or cluster_id
        assert not first or connected <= {first, ""}


@pytest.mark.slow
async def test_a_call_that_is_under_way_during_the_change_gets_a_new_session(monkeypatch):
    async with two_clusters() as (_, direct, listed), connect_to(listed) as client:
        await client.call(Tally.add)
        cluster = client.internals.get_background().sender.cluster
        attempt = RemoteMember.attempt

        async def attempt_across_a_change(member, body, seconds):
            response = await attempt(member, body, seconds)
            if b"session of this request has expired" in response[1]:
                cluster.moves += 1
            return response

        monkeypatch.setattr(RemoteMember, "attempt", attempt_across_a_change)
        for address in listed:
            await address.lead_to(direct[1])
        assert await client.call(Tally.get) == 0  # a command on a cut connection would be unknown
        assert await client.call(Tally.add) == 1
        assert cluster.moves >= 2
