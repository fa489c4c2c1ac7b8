"""Without a leader the adapters fail at once, and they work again when there is one."""

import asyncio
import os
import socket
from contextlib import AsyncExitStack, suppress

import pytest
from fastapi import FastAPI

from harness.servers.in_process import address_of, loopback_listener, served
from harness.servers.ports import free_ports
from harness.waiting import until
from rafthttp import Node, Outcome, TimedOutError
from rafthttp.contrib import clients, outages
from rafthttp.contrib.clients import AdapterCluster
from rafthttp.contrib.options import (
    parse_connection,
)
from rafthttp.features.queues import calls
from rafthttp.raft.errors import ForwardError
from rafthttp.state.sessions.patience import OUTLAST_OUTAGE, OUTLAST_RESTART

pytestmark = pytest.mark.slow


@pytest.fixture
def node_at(tmp_path, monkeypatch):
    monkeypatch.setattr(clients, "find_members", lambda listed, _: listed)
    secret = tmp_path / "secret"
    secret.write_text(os.urandom(32).hex())
    secret.chmod(0o600)
    monkeypatch.setenv("RAFTHTTP_SECRET_FILE", str(secret))
    return lambda one, members: Node(address=one, members=members, data_dir=tmp_path / one[-5:])


async def close(caches):
    await caches._clients.on_loop.close()
    await asyncio.to_thread(caches._clients.blocking.close)


@pytest.mark.wide
async def test_a_lost_quorum_ends_calls_refuses_new_ones_and_spares_stale_reads(node_at):
    listeners = [loopback_listener() for _ in range(2)]
    addresses = [address_of(one) for one in listeners]
    nodes = [node_at(one, addresses) for one in addresses]
    caches = AdapterCluster(parse_connection(addresses, {"timeout": 600}))
    async with served(nodes[0].mount(FastAPI()), listeners[0]), AsyncExitStack() as stack:
        stack.push_async_callback(close, caches)
        async with served(nodes[1].mount(FastAPI()), listeners[1]):
            await caches.on_loop.set("k", 1)
            await asyncio.to_thread(caches.blocking.set, "other", 1)
            await nodes[0].cache.get("k")
        write, read = await asyncio.gather(
            asyncio.to_thread(caches.blocking.set, "k", 2),
            caches.on_loop.get("k"),
            return_exceptions=True,
        )
        assert "no leader is known" in str(write)
        assert (write.outcome, read.outcome) == (Outcome.UNKNOWN, Outcome.DEFINITE)
        with pytest.raises(TimedOutError, match="does not wait") as refused:
            caches.blocking.set("k", 3)  # it would block the member's loop if it were sent
        assert refused.value.outcome is Outcome.DEFINITE
        assert await caches.on_loop.get("other", stale=True) == 1
        with pytest.raises(TimedOutError, match="does not wait"):
            await caches.ask_on_loop(calls.put("tasks", b"refused"))


@pytest.mark.wide
@pytest.mark.parametrize("has_node", [False, True])
async def test_messages_wait_for_a_member_that_restarts_while_the_cache_fails(
    monkeypatch, node_at, has_node
):
    [port] = free_ports(1)
    address = f"127.0.0.1:{port}"

    def run_member():
        listener = socket.create_server(("127.0.0.1", port))
        return served(node_at(address, [address]).mount(FastAPI()), listener)

    if has_node:
        node = node_at(address, [address])
        node.process.stay_client("its member stands for another process")
        monkeypatch.setattr(clients, "find_members", lambda *_: node)
    cluster = AdapterCluster(parse_connection([address], {"timeout": 600}))
    async with AsyncExitStack() as stack:
        stack.push_async_callback(close, cluster)
        async with run_member():
            await cluster.on_loop.set("k", 1)
        early = asyncio.create_task(asyncio.to_thread(cluster.ask, calls.put("tasks", b"early")))
        await until(lambda: cluster.outage.is_known)
        late = asyncio.gather(
            cluster.ask_on_loop(calls.put("tasks", b"late")),
            cluster.async_client.internals.ask(calls.publish("news", b"of a plain client")),
            cluster.namespace_on_loop("groups", OUTLAST_OUTAGE).get("k"),
            asyncio.to_thread(cluster.namespace("routes", OUTLAST_RESTART).get, "k"),
            asyncio.to_thread(cluster.namespace("results", OUTLAST_OUTAGE).set, "result", 1),
        )
        with pytest.raises(TimedOutError, match="does not wait"):
            await cluster.on_loop.get("k")
        async with run_member():
            await asyncio.gather(early, late)
            assert await cluster.ask_on_loop(calls.purge("tasks")) == 2


@pytest.mark.wide
async def test_a_cluster_that_starts_gets_the_timeout_and_its_leader_ends_the_outage(
    monkeypatch, node_at
):
    probes, probe = [], outages._probe

    async def counted(sender):
        probes.append(await probe(sender))
        return probes[-1]

    monkeypatch.setattr(outages, "_probe", counted)
    monkeypatch.setattr(outages, "_ELECTION_SECONDS", 0)
    listeners = [loopback_listener() for _ in range(2)]
    addresses = [address_of(one) for one in listeners]
    first, second = (node_at(one, addresses).mount(FastAPI()) for one in addresses)
    patient, hasty = (
        AdapterCluster(parse_connection(addresses, {"timeout": seconds})) for seconds in (600, 1)
    )
    async with served(first, listeners[0]), AsyncExitStack() as stack:
        stack.push_async_callback(close, patient)
        stack.push_async_callback(close, hasty)
        call = asyncio.create_task(patient.on_loop.add("k", 1))
        await until(lambda: probes)
        with suppress(TimedOutError):
            await hasty.on_loop.get("k")
        outage = hasty._clients.outage
        await until(lambda: outage._until > 0)
        with pytest.raises(TimedOutError, match="does not wait"):
            await hasty.on_loop.get("k")
        async with served(second, listeners[1]):
            assert await call
            await until(lambda: outage._until < 0)
            assert await hasty.on_loop.get("k") == 1


def test_an_error_begins_with_its_cause_and_claims_nothing_of_silent_members():
    outage = outages.Outage()
    cause = ForwardError("the name m1 could not be resolved")
    outage._refuse({}, {"m1:8100": cause}, now=0)
    assert str(outage._error(Outcome.DEFINITE)) == (
        f"m1:8100: {cause}; the call does not wait, and nothing was done"
    )
