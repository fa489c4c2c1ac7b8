"""Without a leader the adapters fail at once, and they work again when there is one."""

import asyncio
import os
from contextlib import AsyncExitStack, suppress

import pytest
from fastapi import FastAPI

from harness.servers.in_process import address_of, loopback_listener, served
from harness.waiting import until
from rafthttp import Node, Outcome, TimedOutError
from rafthttp.contrib import clients, outages
from rafthttp.contrib.clients import AdapterCluster
from rafthttp.contrib.options import (
    parse_connection,
)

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
        assert "no member has a leader" in str(write)
        assert (write.outcome, read.outcome) == (Outcome.UNKNOWN, Outcome.DEFINITE)
        with pytest.raises(TimedOutError, match="does not wait") as refused:
            caches.blocking.set("k", 3)  # it would block the member's loop if it were sent
        assert refused.value.outcome is Outcome.DEFINITE
        assert await caches.on_loop.get("other", stale=True) == 1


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
