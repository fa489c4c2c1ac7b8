"""A `KVClient` stays with its cluster, and follows when another one has replaced it."""

import asyncio
from concurrent.futures import Future
from contextlib import AsyncExitStack, asynccontextmanager

import httpx
import pytest

from harness.clocks.virtual_time import in_virtual_time
from harness.relays.server import RelayServer, connect, relay
from harness.servers.in_process import address_of, loopback_listener, served
from rafthttp import Node
from rafthttp.kv.app import create_app
from rafthttp.kv.client import KVClient
from rafthttp.kv.client_cluster import ClientCluster
from rafthttp.kv.state import KeyValues
from rafthttp.raft.transport.connector import Connector


@asynccontextmanager
async def two_services():
    """Yield two nodes that each run alone, and their addresses."""
    async with AsyncExitStack() as stack:
        nodes = []
        for _ in range(2):
            listener = loopback_listener()
            nodes.append(Node(KeyValues, address=address_of(listener)))
            await stack.enter_async_context(served(create_app(nodes[-1]), listener))
        yield nodes


@pytest.mark.wide
async def test_a_write_goes_to_another_cluster_only_once_the_own_one_is_gone(caplog):
    def relay_for(number):
        async def serve(reader, writer):
            await relay((reader, writer), await connect(targets[number].address))

        return RelayServer(serve)

    async with two_services() as (own, other), AsyncExitStack() as stack:
        targets, relays, urls = [own, own], [relay_for(0), relay_for(1)], []
        for server in relays:
            listener = loopback_listener()
            urls.append(address_of(listener))
            await server.listen(listener)
            stack.push_async_callback(server.close)
        client = await stack.enter_async_context(KVClient(urls, discover=False, timeout=60))
        await client.put("first", b"")
        for number, key in enumerate(["second", "third"]):
            assert "changes to the cluster" not in caplog.text
            targets[number] = other
            await relays[number].end_connections()
            await client.put(key, b"")
        assert (list(own.state.values), list(other.state.values)) == (
            ["first", "second"],
            ["third"],
        )
        assert f"changes to the cluster {other.cluster_id}" in caplog.text


@pytest.mark.slow
async def test_a_node_tells_its_cluster_and_refuses_a_request_for_another():
    async with two_services() as (node, _), httpx.AsyncClient(trust_env=False) as client:
        url = f"http://{node.address}/kv/a"
        refused = await client.put(url, headers={"Raft-Cluster-Id": "another"})
        assert (refused.status_code, refused.json()["outcome"]) == (421, "definite")
        asked = await client.get(url, headers={"Raft-Cluster-Id": "?"})
        assert (asked.status_code, asked.headers["Raft-Cluster-Id"]) == (404, node.cluster_id)
        assert (await client.put(url, headers={"Raft-Cluster-Id": node.cluster_id})).is_success


def knowing_own(statuses):
    async def get(url):
        return httpx.Response(200, json=statuses[url.removesuffix("/status")])

    cluster = ClientCluster(get)
    cluster.note_answer(httpx.Response(200, headers={"Raft-Cluster-Id": "own"}))
    return cluster


OTHER = {"cluster_id": "other", "leader": {"id": "n1"}}


@pytest.mark.parametrize(("last_contact", "seconds"), [(None, 20), (1, 20), (25, 0)])
@in_virtual_time
async def test_an_old_node_without_a_leader_holds_the_client_for_a_while(last_contact, seconds):
    cluster = knowing_own({"a": OTHER, "b": {"cluster_id": "own", "last_contact": last_contact}})
    waited = 0
    while await cluster.follow(["a", "b"], ["a", "b"]) is None and waited < 30:
        await asyncio.sleep(1.01)
        waited += 1
    assert waited == seconds


@pytest.mark.parametrize(
    "statuses",
    [
        {"given": {}, "found": OTHER},
        {"given": {"cluster_id": "other"}, "found": {}},
        {"given": OTHER, "found": {"cluster_id": "own", "leader": {"id": "n1"}}},
        {"given": OTHER | {"rivals": ["own"]}, "found": {}},
    ],
    ids=["only remembered", "without a leader", "the own one answers", "it has displaced it"],
)
async def test_another_cluster_is_not_followed(statuses):
    assert await knowing_own(statuses).follow(["given"], ["given", "found"]) is None


@pytest.mark.parametrize(
    ("host", "second_status", "pause", "seconds"),
    [
        ("name", None, 2, 30),
        ("name", None, 60, 60),
        ("name", OTHER, 2, 0),
        ("10.0.0.1", None, 2, 0),
    ],
    ids=["a name", "rare calls", "none is silent", "an address"],
)
@in_virtual_time
async def test_a_name_that_may_be_stale_is_waited_out(
    monkeypatch, host, second_status, pause, seconds
):
    lookup = Future()
    lookup.set_result(["10.0.0.1"])
    monkeypatch.setattr(Connector, "look_up", lambda *_: lookup)
    urls = [f"http://{host}", "http://second"]
    cluster = knowing_own({urls[0]: OTHER, urls[1]: second_status})
    waited = 0
    while await cluster.follow(urls, urls) is None and waited < 200:
        await asyncio.sleep(pause + 0.01)
        waited += pause
    assert waited == seconds
