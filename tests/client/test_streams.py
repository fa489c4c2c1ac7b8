"""When a client opens call streams to another host, and that they work with each web server."""

import asyncio
import logging
import os
from contextlib import asynccontextmanager

import pytest

from harness.relays.server import RelayServer, connect, relay
from harness.servers.in_process import address_of, loopback_listener
from harness.servers.streaming_clients import Tally, calling
from harness.servers.table import SERVERS, TlsFiles
from harness.waiting import TIMEOUT_SECONDS, until
from rafthttp import AsyncClient, Client, CommandError, Config, EntryTooLargeError, Node, Outcome
from rafthttp.client import pool, streams
from rafthttp.http import Listener, TLSFiles, dial_tcp
from rafthttp.member.forwarding import format as answers

ADDRESS = "127.0.0.1:1"
"""A lone member never dials its own address."""


@pytest.fixture(scope="module")
def files(tmp_path_factory):
    return TlsFiles.create(tmp_path_factory.mktemp("tls"))


@asynccontextmanager
async def behind_proxy(change=lambda head: head):
    """Yield a node, the address of a proxy to it, and the upgrades that the proxy has changed."""
    upgrades, front = [], loopback_listener()

    async def serve(reader, writer):
        target = await connect(f"127.0.0.1:{listener.port}")
        head = await reader.readuntil(b"\r\n\r\n")
        if b"stream=client" in head:
            upgrades.append(head)
        target[1].write(change(head))
        await relay((reader, writer), target)

    proxy = RelayServer(serve)
    async with (
        Node(Tally, address=ADDRESS) as node,
        Listener(node.handler, "127.0.0.1", 0) as listener,
    ):
        await proxy.listen(front)
        try:
            yield node, address_of(front), upgrades
        finally:
            await proxy.close()


@pytest.mark.slow
@pytest.mark.parametrize("has_tls", [False, True], ids=["plain", "TLS"])
@pytest.mark.parametrize(
    ("name", "kind"),
    [
        ("`Listener`", AsyncClient),
        ("uvicorn as it is", Client),
        *(
            pytest.param(name, kind, marks=pytest.mark.soak)
            for name, server in SERVERS.items()
            for kind in (Client, AsyncClient)
            if server.serve
        ),
    ],
)
async def test_calls_of_any_size_go_over_a_stream(name, kind, has_tls, files):
    tls = TLSFiles(cert=files["cert"], key=files["key"], ca=files["ca"]) if has_tls else None
    async with (
        Node(Tally, address=ADDRESS) as node,
        SERVERS[name].serve(node.handler, files if has_tls else None, 0) as port,
        calling(kind([f"127.0.0.1:{port}"], tls=tls, timeout=60)) as caller,
    ):
        await caller.call(Tally.add)
        await caller.use_stream()
        caller.handed_over = 0
        for size in (0, 200, 16_384, 65_536, 1 << 20):
            data = os.urandom(size)
            assert await caller.call(Tally.echo, data, 2) == 2 * data
        assert await caller.call(Tally.add) == 2
        assert caller.handed_over == 0
        (demand,) = (
            caller.client.internals.get_background().sender._access.streams._demands.values()
        )
        await until(demand.opening.done, "no further stream is being opened")
        node.handler.client_streams.stop()
        await until(lambda: not len(caller.pool(f"127.0.0.1:{port}")), "the client closes its end")


@pytest.mark.slow
async def test_arguments_and_results_that_are_too_large_are_named(monkeypatch):
    monkeypatch.setattr(answers, "ANSWER_SIZE_BYTES_MAX", 1000)
    async with (
        Node(Tally, address=ADDRESS, config=Config(entry_size_bytes_max=1 << 16)) as node,
        Listener(node.handler, "127.0.0.1", 0) as listener,
        AsyncClient([f"127.0.0.1:{listener.port}"]) as client,
    ):
        for size in (3 << 20, 1 << 17):
            with pytest.raises(
                EntryTooLargeError, match=r"arguments of Tally.add\(\) are too large"
            ) as caught:
                await client.call_once("key", Tally.add, bytes(size))
            assert caught.value.outcome is Outcome.DEFINITE
            assert node.handler.client_streams.count == 1  # a large call has waited for it
        with pytest.raises(CommandError, match=r"^the result of Tally.echo\(\) is too large"):
            await client.call(Tally.echo, b"a", 2000)
        with pytest.raises(CommandError, match="was applied, but its result is too large"):
            await client.call(Tally.add_and_return, 2000)
        assert node.state.value == 1


async def test_a_script_with_one_command_opens_no_stream():
    async with behind_proxy() as (_, address, upgrades), AsyncClient([address]) as client:
        await client.call(Tally.add)
        tasks = client.internals.get_background().sender.tasks.tasks
        assert "opens a call stream" not in {task.get_name() for task in tasks}
        assert not upgrades


@pytest.mark.slow
async def test_a_proxy_without_upgrades_costs_two_handshakes_and_no_warning(caplog):
    async with (
        behind_proxy(lambda head: head.replace(b"Upgrade:", b"Other:")) as (_, address, upgrades),
        AsyncClient([address]) as client,
    ):
        for number in range(1, 40):
            assert await client.call(Tally.add) == number
        await until(lambda: len(upgrades) >= 2)
        assert len(upgrades) == 2
    assert not [
        one for one in caplog.records if one.levelno >= logging.WARNING and "client" in one.message
    ]


@pytest.mark.slow
async def test_a_stream_that_is_in_use_is_replaced_at_its_age(monkeypatch):
    monkeypatch.setattr(streams, "_AGE_SECONDS_MAX", 0.05)
    async with (
        behind_proxy() as (_, address, upgrades),
        AsyncClient([address]) as client,
        asyncio.timeout(TIMEOUT_SECONDS),
    ):
        monkeypatch.setattr(streams, "CONNECTIONS_MAX", 1)  # a second one needs the first one's end
        while len(upgrades) < 2:
            await client.call_stale(Tally.get)


@pytest.mark.slow
async def test_a_stream_is_replaced_with_new_headers_and_closed_when_idle(monkeypatch):
    async def headers():
        return {"Token": str(len(upgrades))}

    async with (
        behind_proxy() as (node, address, upgrades),
        calling(AsyncClient([address], headers=headers)) as caller,
    ):
        await caller.use_stream()
        caller.pool(address).renew()
        await caller.use_stream()
        assert b"Token: 0" in upgrades[0]
        assert b"Token: 0" not in upgrades[-1]
        monkeypatch.setattr(pool, "IDLE_SECONDS_MAX", 0)
        await until(lambda: node.handler.client_streams.count == 0)


@pytest.mark.slow
async def test_a_call_that_a_stream_refuses_is_a_signed_request_to_the_same_member():
    async with behind_proxy() as (node, address, _), calling(AsyncClient([address])) as caller:
        await caller.call(Tally.add)
        await caller.use_stream()
        node.handler.identity.is_current = lambda _: False
        assert await caller.call(Tally.add) == 2
        assert caller.pool(address).refused_at > 0


@pytest.mark.slow
async def test_the_dial_function_of_a_node_opens_every_connection():
    async def dial(_, timeout):
        return await dial_tcp()(address, timeout)

    async with behind_proxy() as (_, address, upgrades):
        async with AsyncClient(Node(Tally, address=ADDRESS, dial=dial)) as client:
            for number in range(1, 2 * streams.REQUESTS_MIN):
                assert await client.call(Tally.add) == number
        assert not upgrades
