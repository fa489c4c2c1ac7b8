"""What a stranger's connections leave in the log: no error for a reset, and a few warnings."""

import asyncio
import logging
import socket
import ssl
import struct
from contextlib import asynccontextmanager, suppress

import pytest
import trustme

from harness.clocks.log_limit_clock import stop_log_limit_clock
from harness.servers.endpoints import RecordingReceiver, raw_connection, uvicorn_server
from harness.waiting import until
from rafthttp.http.descriptors import accepting
from rafthttp.http.incoming.handler import Handler
from rafthttp.http.messages import Response
from rafthttp.http.servers.listener import Listener
from rafthttp.raft import TCPStreamLayer
from rafthttp.raft.support.log_limit import BURST_LINES

GET = b"GET /raft HTTP/1.1\r\nHost: x\r\n\r\n"
UPGRADE = b"GET /raft HTTP/1.1\r\nHost: x\r\nUpgrade: raft\r\nConnection: Upgrade\r\n\r\n"
PUT = b"PUT /raft HTTP/1.1\r\nHost: x\r\nExpect: 100-continue\r\nContent-Length: 9\r\n\r\nabc"


@pytest.fixture(autouse=True)
def _one_period(monkeypatch):
    stop_log_limit_clock(monkeypatch)


@pytest.fixture(scope="module")
def contexts():
    authority = trustme.CA()
    server = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    client = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    authority.issue_cert("127.0.0.1").configure_cert(server)
    authority.configure_trust(client)
    return server, client


class Answering(Handler):
    """Answers after `iterations` of the event loop, and keeps the connection open."""

    iterations = 0

    async def handle(self, request):
        for _ in range(self.iterations):
            await asyncio.sleep(0)
        if request.has_body or "Upgrade" in request.headers:
            return await super().handle(request)
        return Response(200, b"fine")


@asynccontextmanager
async def serving(kind, handler, context):
    """Serve as `Listener` and `UvicornServer` do, and yield the port."""
    if kind.http is None:
        async with Listener(handler, "127.0.0.1", 0, ssl=context) as listener:
            yield listener.port
            await handler.close()
        return
    async with uvicorn_server(handler, kind.http, log_config=None) as (_, server):
        listening = socket.create_server(("127.0.0.1", 0))
        listening.setblocking(False)
        acceptor = accepting.SocketAcceptor(
            listening, lambda: kind.http(server.config, server.server_state, {}), lambda: context
        )
        server.servers.append(acceptor)
        yield listening.getsockname()[1]
        await handler.close()


@asynccontextmanager
async def tcp_layer(**options):
    layer = await TCPStreamLayer.listen("127.0.0.1", **options)
    try:
        yield layer, int(layer.address.rpartition(":")[2])
    finally:
        await layer.close()


async def connect(port, context=None):
    connection = socket.create_connection(("127.0.0.1", port), 30)
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    if context is None:
        return connection
    return await asyncio.to_thread(context.wrap_socket, connection, server_hostname="127.0.0.1")


async def send_and_reset(port, data, context=None):
    """The server finds the bytes and the reset together, because its event loop waits."""
    with await connect(port, context) as connection:
        connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        connection.sendall(data)


async def send_and_leave(port, data):
    async with raw_connection(port) as raw:
        raw.send(data)
        raw.writer.write_eof()
        await raw.rest()


async def check_resets(kind, has_tls, contexts, caplog):
    server_context, client_context = contexts if has_tls else (None, None)
    handler = Answering()
    async with serving(kind, handler, server_context) as port:
        for handler.iterations in 0, 3:
            for data in b"", GET[:9], GET * 20, GET + PUT, UPGRADE:
                await send_and_reset(port, data, client_context)
            with await connect(port, client_context) as last:
                last.sendall(GET)
                assert await asyncio.to_thread(last.recv, 12) == b"HTTP/1.1 200"
    await until(lambda: not accepting._waiting)
    assert not caplog.text


@pytest.mark.parametrize("has_tls", [False, True])
async def test_a_reset_connection_is_not_logged(on_loop, has_tls, contexts, caplog, no_connections):
    await check_resets(on_loop, has_tls, contexts, caplog)


@pytest.mark.slow
@pytest.mark.parametrize("has_tls", [False, True])
async def test_a_reset_connection_is_not_logged_by_uvicorn(
    uvicorn_kind, has_tls, contexts, caplog, monkeypatch, no_connections
):
    monkeypatch.setattr(logging.getLogger("uvicorn"), "propagate", True)
    await check_resets(uvicorn_kind, has_tls, contexts, caplog)


async def check_handshakes(port, caplog):
    await send_and_reset(port, b"")
    await send_and_leave(port, b"")
    assert not caplog.text
    with suppress(ssl.SSLCertVerificationError):
        await connect(port, ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT))
    await until(lambda: "UNKNOWN_CA" in caplog.text)
    await send_and_leave(port, b"\x16\x03")
    await until(lambda: "the peer did not complete it" in caplog.text)
    assert "certificate" not in caplog.messages[-1]  # a peer that restarts does the same
    for _ in range(2 * BURST_LINES):
        await send_and_leave(port, GET)
    assert "The TLS handshake with 127.0.0.1:" in caplog.text
    assert "began with b'G', which is not TLS" in caplog.text
    assert len(caplog.records) == BURST_LINES


async def test_listener_logs_failed_handshakes_but_no_port_check(on_loop, contexts, caplog):
    async with serving(on_loop, Handler(), contexts[0]) as port:
        await check_handshakes(port, caplog)


async def test_the_tcp_layer_logs_failed_handshakes_but_no_port_check(on_loop, contexts, caplog):
    async with tcp_layer(server_context=contexts[0], client_context=contexts[1]) as (_, port):
        await check_handshakes(port, caplog)


async def test_the_tcp_layer_ends_open_handshakes_quietly(on_loop, contexts, caplog):
    async with (
        tcp_layer(server_context=contexts[0], client_context=contexts[1]) as (layer, port),
        raw_connection(port) as silent,
        raw_connection(port) as begun,
    ):
        begun.send(b"\x16")
        await until(lambda: len(layer._handshakes) == 2)
        await layer.close()
        assert await silent.rest() == await begun.rest() == b""
    assert not caplog.text


async def test_bytes_behind_the_header_wait_for_accept(on_loop, contexts):
    options = {"header": b"\x01", "server_context": contexts[0], "client_context": contexts[1]}
    async with tcp_layer(**options) as (layer, _):
        near = await layer.dial(layer.address, 30)
        far = await layer.accept()
        near.write(b"early")
        await until(lambda: far._backlog)
        receiver = RecordingReceiver(far)
        assert receiver.data == b"early"
        assert layer._accepted.empty()
        near.abort()
        await receiver.until_ended()


async def test_the_tcp_layer_logs_a_wrong_header_but_no_port_check(on_loop, caplog):
    async with tcp_layer(header=b"\x01") as (_, port):
        await send_and_leave(port, b"")
        await send_and_leave(port, b"\x02secret")
        (line,) = caplog.messages
        assert r"it began with b'\x02', not with the header b'\x01'" in line
        for number in range(2 * BURST_LINES):
            await send_and_leave(port, bytes([2 + number]))
    assert len(caplog.records) == BURST_LINES


async def test_listener_logs_malformed_heads_without_their_text(on_loop, caplog):
    async with on_loop.serve(Handler()) as port:
        await send_and_leave(port, b"")
        await send_and_leave(port, GET[:9])
        assert not caplog.text
        for _ in range(BURST_LINES):
            await send_and_leave(port, b"\x16\x03\x01")
            await send_and_leave(port, b"GET / HTTP/1.1\r\nAuthorization : secret\r\n\r\n")
    assert "its request is malformed (illegal header line)" in caplog.text
    assert "secret" not in caplog.text
    assert len(caplog.records) == BURST_LINES


@pytest.mark.parametrize("method", ["_authorize", "_dispatch", "handle"])
async def test_an_error_that_each_request_causes_cannot_fill_the_log(method, caplog):
    async def fail(_):
        raise KeyError("planted")

    handler = Handler()
    setattr(handler, method, fail)
    async with Listener(handler, "127.0.0.1", 0) as listener:
        for _ in range(2 * BURST_LINES):
            await send_and_leave(listener.port, GET)
    assert [record.exc_info[0] for record in caplog.records] == [KeyError] * BURST_LINES


@pytest.mark.parametrize(
    ("data", "status"),
    [(GET.replace(b"GET", b"CONNECT"), 405), (GET.replace(b"GET", b"HEAD") + b"\0", 400)],
    ids=["a tunnel", "garbage behind HEAD"],
)
async def test_an_unusual_request_is_no_internal_error(data, status, caplog):
    async with (
        Listener(Answering(), "127.0.0.1", 0) as listener,
        raw_connection(listener.port) as raw,
    ):
        raw.send(data)
        assert b"HTTP/1.1 %d" % status in await raw.rest()
    assert "internal error" not in caplog.text


@pytest.mark.slow
async def test_a_client_that_reads_no_response_gets_no_further_one_until_it_does():
    requests = []

    class Verbose(Handler):
        async def handle(self, request):
            requests.append(request)
            return Response(200, body=bytes(1 << 20))

    async with (
        Listener(Verbose(), "127.0.0.1", 0) as listener,
        raw_connection(listener.port) as raw,
    ):
        raw.send(GET * 24)
        await until(lambda: requests)
        for _ in range(200):  # the listener needs one iteration for each request
            await asyncio.sleep(0)
        assert len(requests) < 20
        assert [(await raw.response())[0] for _ in range(24)] == [200] * 24
