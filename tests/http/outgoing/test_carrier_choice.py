"""Members and clients fall back on WebSocket behind a proxy that passes no other upgrade."""

import asyncio
import logging
from contextlib import asynccontextmanager

import pytest

from harness.relays.server import RelayServer, connect, relay
from harness.servers.endpoints import EchoReceiver, RecordingReceiver
from harness.servers.in_process import address_of, loopback_listener
from harness.servers.streaming_clients import Tally, calling
from rafthttp import AsyncClient, Node
from rafthttp.http import Handler, Layer, Listener, dial_tcp
from rafthttp.http.outgoing import carrier_choice
from rafthttp.http.outgoing.carrier_choice import CarrierChoice
from rafthttp.http.security.access import Refusal
from rafthttp.http.security.identity import Identity
from rafthttp.http.security.secret_files import new_secret
from rafthttp.raft.errors import HandshakeError, PeerUnreachableError

RAW = b"Upgrade: raft\r\n"
REFUSAL = b"HTTP/1.1 %d No\r\nContent-Length: 0\r\n\r\n"

# The proxy's own status for another upgrade than WebSocket. With None, it removes the header.
proxies = pytest.mark.parametrize("status", [None, 403, 501])


@asynccontextmanager
async def behind_proxy(handler, status):
    """Serve a handler, and yield the address of a proxy to it."""

    async def serve(reader, writer):
        head = await reader.readuntil(b"\r\n\r\n")
        if RAW in head and status is not None:
            writer.write(REFUSAL % status)
            writer.close()
            return
        target = await connect(f"127.0.0.1:{listener.port}")
        target[1].write(head.replace(RAW, b""))
        await relay((reader, writer), target)

    proxy, front = RelayServer(serve), loopback_listener()
    async with Listener(handler, "127.0.0.1", 0) as listener:
        await proxy.listen(front)
        try:
            yield address_of(front)
        finally:
            await proxy.close()


@asynccontextmanager
async def member(secret):
    layer = Layer("/raft", "127.0.0.1:1", Handler(identity=Identity("n1", [secret])), dial_tcp())
    try:
        yield layer
    finally:
        await layer.close()


async def exchange(layer, address, handler):
    accepting = asyncio.create_task(handler.accept())
    stream = await layer.dial(address, 30)
    back, echo = RecordingReceiver(stream), EchoReceiver(await accepting)
    stream.write(b"x")
    await back.until_data(b"x")
    stream.close()
    await back.until_ended()
    await echo.until_ended()


@proxies
async def test_a_member_gets_streams_and_logs_the_reason_once(status, caplog, monkeypatch):
    monkeypatch.setattr(carrier_choice, "REMEMBERED_SECONDS", 0)  # each dial begins with raw
    caplog.set_level(logging.INFO, "rafthttp.http")
    secret = new_secret()
    handler = Handler(identity=Identity("n2", [secret]))
    async with behind_proxy(handler, status) as address, member(secret) as layer:
        for _ in range(2):
            await exchange(layer, address, handler)
    (line,) = caplog.messages
    assert f"answered {status or 400}" in line


@pytest.mark.slow
@proxies
async def test_a_client_gets_a_stream(status):
    async with (
        Node(Tally, address="127.0.0.1:1") as node,
        behind_proxy(node.handler, status) as address,
        calling(AsyncClient([address])) as caller,
    ):
        await caller.use_stream()
        assert await caller.call(Tally.add) == 1


@proxies
@pytest.mark.parametrize("has_worked", [False, True])
async def test_a_wrong_secret_is_called_a_wrong_secret(status, has_worked):
    secret = new_secret()
    handler = Handler(identity=Identity("n2", [secret]))
    async with behind_proxy(handler, status) as address, member(secret) as layer:
        if has_worked:
            await exchange(layer, address, handler)
        handler.identity = Identity("n2", [new_secret()])
        with pytest.raises(PeerUnreachableError) as caught:
            await layer.dial(address, 30)
    assert caught.value.secret_mismatch


@proxies
async def test_the_refusal_of_a_member_is_not_hidden_by_that_of_the_proxy(status):
    async def refuse(peer):
        return Refusal("wrong token")

    layer = Layer("/raft", "127.0.0.1:1", Handler(), dial_tcp())
    async with behind_proxy(Handler(authorize=refuse), status) as address:
        with pytest.raises(PeerUnreachableError, match="wrong token") as caught:
            await layer.dial(address, 30)
    assert caught.value.__cause__.status == 401


@pytest.mark.parametrize("status", [None, 401, 409, 503])
async def test_a_refusal_that_holds_for_any_carrier_gets_no_second_attempt(status):
    async def raw():
        raise HandshakeError("refused", status=status)

    async def websocket():
        pytest.fail("WebSocket was tried")

    with pytest.raises(HandshakeError):
        await CarrierChoice().open("n2:1", raw, websocket)
