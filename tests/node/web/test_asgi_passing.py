"""An ASGI worker passes connections of uvicorn, also from behind middleware, and serves tests."""

import asyncio
import logging
import random
from contextlib import ExitStack

import httpx
import pytest
from starlette.middleware.base import BaseHTTPMiddleware

from harness.servers.echoing_member import echoing_member
from harness.servers.endpoints import raw_connection, uvicorn_server
from harness.servers.later_uvicorn import CAUSE, OtherParser
from harness.suite.sizes import some_quick
from harness.waiting import until
from rafthttp.host.passing import Passer
from rafthttp.http import raft_protocol
from rafthttp.node.web.asgi_passing import AsgiPasser

LARGEST = 400_000
LOGGING = {"log_config": None, "log_level": "info"}
HANDSHAKE = (
    b"GET /raft?a HTTP/1.1\r\nHost: a\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n"
    b"Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\nSec-WebSocket-Version: 13\r\n\r\n"
)


@pytest.fixture
def endpoint():
    """Return a function that makes a worker's endpoint, whose threads end with the test."""
    with ExitStack() as stack:

        def make(host, timeout=60):
            passer = AsgiPasser(Passer(host, timeout, LARGEST))
            stack.callback(passer.end_threads)

            async def app(scope, receive, send):
                await passer.serve("/raft", scope, receive, send)

            return app

        yield make


async def read_first(request, call_next):
    await request.body()
    return await call_next(request)


async def call_at_once(request, call_next):
    return await call_next(request)


async def put(port, field, body):
    reader, writer = await asyncio.open_connection("127.0.0.1", port)
    writer.write(b"PUT /api/raft?op=a HTTP/1.1\r\nHost: a\r\n%b\r\n\r\n%b" % (field, body))
    head, _, text = (await reader.read()).partition(b"\r\n\r\n")
    writer.close()
    return int(head.split()[1]), text


def remarks(caplog):
    """Return the warnings of the log, and its lines about requests."""
    lines = [(one.levelno, one.getMessage()) for one in caplog.records]
    return [text for level, text in lines if level > logging.INFO or "/raft" in text]


def framings(body):
    yield b"Content-Length: %d" % len(body), body
    chunk = b"%x\r\n%b\r\n" % (len(body), body) if body else b""
    yield b"Transfer-Encoding: chunked", chunk + b"0\r\n\r\n"


@pytest.mark.parametrize("http", ["h11", "httptools", "zttp", raft_protocol()])
@pytest.mark.parametrize("dispatch", some_quick([None, read_first, call_at_once], every=3))
async def test_bodies_of_any_size_and_framing_reach_the_member(endpoint, http, dispatch, caplog):
    choices = random.Random(31)
    with echoing_member() as host:
        app = endpoint(host) if dispatch is None else BaseHTTPMiddleware(endpoint(host), dispatch)
        async with uvicorn_server(app, http, 0, **LOGGING) as (port, _):
            for size in (0, 1, LARGEST, *(choices.randrange(LARGEST) for _ in range(3))):
                body = bytes(choices.choices(b"\r\na", k=1000)) * (size // 1000) + bytes(
                    size % 1000
                )
                for field, sent in framings(body):
                    assert await put(port, field, sent) == (200, b"PUT /raft?op=a\n" + body)
    assert not remarks(caplog)


@pytest.mark.parametrize("http", ["h11", "httptools", "zttp", raft_protocol()])
async def test_a_request_ends_although_another_was_pipelined_behind_it(endpoint, http, caplog):
    with echoing_member() as host:
        async with uvicorn_server(endpoint(host), http, 0, **LOGGING) as (port, server):
            behind = b"GET /raft HTTP/1.1\r\nHost: a\r\n\r\n"
            assert await put(port, b"Content-Length: 0", behind) == (200, b"PUT /raft?op=a\n")
            await until(lambda: not server.server_state.tasks)
    assert not remarks(caplog)


@pytest.mark.parametrize("http", ["h11", "httptools", "zttp"])
@pytest.mark.parametrize("protocol", [b"raft", b"h2c"])
async def test_uvicorn_warns_only_of_upgrades_that_are_not_of_members(
    endpoint, http, protocol, caplog, monkeypatch
):
    monkeypatch.setattr(logging.getLogger("uvicorn.error"), "filters", [])  # of earlier tests
    with echoing_member() as host:
        async with uvicorn_server(endpoint(host), http, 0, ws="none", **LOGGING) as (port, _):
            await put(port, b"Content-Length: 0", b"")
            reader, writer = await asyncio.open_connection("127.0.0.1", port)
            writer.write(HANDSHAKE.replace(b"websocket", protocol))
            assert (await reader.read()).endswith(b"GET /raft?a\n")
            writer.close()
    assert bool(remarks(caplog)) == (protocol == b"h2c")


async def test_with_unknown_internals_a_worker_relays_requests_and_passes_websockets(endpoint):
    with echoing_member() as host:
        async with uvicorn_server(endpoint(host), OtherParser, 0, ws="auto") as (port, _):
            assert await put(port, b"Content-Length: 1", b"a") == (200, b"PUT /raft?op=a\na")
            async with raw_connection(port) as peer:
                peer.send(HANDSHAKE.replace(b"websocket", b"raft"))
                status, headers, body = await peer.response()
                assert (status, headers["upgrade"]) == (426, "websocket")
                assert CAUSE in body.decode()
            async with raw_connection(port) as peer:
                peer.send(HANDSHAKE)
                assert (await peer.rest()).endswith(b"GET /raft?a\n")


async def test_a_worker_that_reads_the_body_keeps_the_limits(endpoint):
    with echoing_member() as host:
        app = BaseHTTPMiddleware(endpoint(host), call_at_once)
        async with uvicorn_server(app, "h11", 0) as (port, _):
            for field, sent in framings(bytes(LARGEST + 1)):
                assert (await put(port, field, sent))[0] == 413
        async with uvicorn_server(endpoint(host, 0.05), "h11", 0) as (port, _):
            assert (await put(port, b"Transfer-Encoding: chunked", b"8\r\nhalf"))[0] == 408


@pytest.mark.filterwarnings("ignore:The `websockets` implementation is deprecated")
@pytest.mark.filterwarnings("ignore:websockets.* is deprecated")
@pytest.mark.filterwarnings("ignore:remove second argument of ws_handler")
@pytest.mark.parametrize("ws", ["websockets", "websockets-sansio", "wsproto"])
async def test_the_handshake_of_a_websocket_is_passed_without_a_line_in_the_log(
    endpoint, ws, caplog
):
    with echoing_member() as host:
        async with uvicorn_server(endpoint(host), "h11", 0, ws=ws, **LOGGING) as (port, _):
            reader, writer = await asyncio.open_connection("127.0.0.1", port)
            caplog.clear()
            writer.write(HANDSHAKE)
            assert (await reader.read()).endswith(b"\r\n\r\nGET /raft?a\n")
            writer.close()
    assert not remarks(caplog)


async def test_a_test_client_gets_the_answer_of_the_member(endpoint):
    with echoing_member() as host:
        async with httpx.AsyncClient(transport=httpx.ASGITransport(endpoint(host))) as client:
            response = await client.put("http://test/raft?op=a", content=b"body")
    assert response.text == "PUT /raft?op=a\nbody"
