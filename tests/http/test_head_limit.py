"""The limit on a head is the same however its bytes arrive."""

import asyncio
import random
from contextlib import AsyncExitStack, suppress

import h11
import pytest

from harness.servers.endpoints import raw_connection, uvicorn_server
from harness.waiting import until
from rafthttp.http.descriptors import accepting
from rafthttp.http.head_limit import HeadLimitedConnection
from rafthttp.http.incoming.handler import Handler
from rafthttp.http.messages import Response
from rafthttp.http.streams.handshake import ClientHandshake
from rafthttp.http.uvicorn_support.httptools import RaftHttpToolsProtocol
from rafthttp.http.uvicorn_support.protocol import RaftH11Protocol
from rafthttp.raft.errors import HandshakeError

LIMIT = 320 << 10
REQUEST = b"GET /raft?large HTTP/1.1\r\nHost: x\r\nConnection: close\r\n"
PUT = b"PUT /raft HTTP/1.1\r\nHost: x\r\n"
EARLIER_REQUESTS = (
    b"",
    PUT + b"\r\n",
    PUT + b"Content-Length: 5\r\n\r\n\r\nabc",
    PUT + b"Content-Length: 5005\r\n\r\na\r\n\r\n" + b"b" * 5000,
    PUT + b"Transfer-Encoding: chunked\r\n\r\n3\r\nabc\r\n0\r\n\r\n",
)


class Accepting(Handler):
    """Answers every request with 200, and one with a query with 202."""

    async def handle(self, request):
        while await request.read_chunk():
            pass
        return Response(202 if request.query else 200)


def head_of(size, beginning=REQUEST):
    return (beginning + b"X: ").ljust(size - 4, b"a") + b"\r\n\r\n"


def split(data, cuts):
    return [data[start:end] for start, end in zip([0, *cuts], [*cuts, None], strict=True)]


async def is_accepted(port, pieces):
    async with raw_connection(port) as raw:
        with suppress(ConnectionError):
            for piece in pieces:
                raw.send(piece)
                await raw.writer.drain()
                for _ in range(3):  # the server reads each piece by itself
                    await asyncio.sleep(0)
        return b"HTTP/1.1 202" in await raw.rest()


async def test_a_server_accepts_a_head_up_to_the_limit_and_no_larger_one(kind):
    rng = random.Random(1)
    async with kind.serve(Accepting()) as port:
        for earlier in EARLIER_REQUESTS:
            for cuts in [], [len(earlier) + 9, rng.randrange(9000, LIMIT), -3, -2, -1]:
                for size in LIMIT, LIMIT + 1:
                    pieces = split(earlier + head_of(size), cuts)
                    assert await is_accepted(port, pieces) == (size == LIMIT), (earlier[:60], cuts)


async def test_a_body_does_not_count_for_its_head(kind):
    head = head_of(LIMIT, REQUEST.replace(b"GET", b"PUT") + b"Content-Length: 400000\r\n")
    async with kind.serve(Accepting()) as port:
        assert await is_accepted(port, split(head + b"b" * 400_000, [LIMIT - 2]))


@pytest.mark.parametrize("step", [1, 7, 100, 1000])
@pytest.mark.parametrize("line_end", [b"\r\n", b"\n"])
def test_the_parser_has_one_limit_for_reads_of_any_size(step, line_end):
    head = head_of(200).replace(b"\r\n", line_end)

    def parse(limit):
        parser = HeadLimitedConnection(h11.SERVER, limit)
        for piece in split(head, range(step, len(head), step)):
            parser.receive_data(piece)
            event = parser.next_event()
        return event

    assert isinstance(parse(len(head)), h11.Request)
    with pytest.raises(h11.RemoteProtocolError, match="the head is larger"):
        parse(len(head) - 1)


@pytest.mark.parametrize("cuts", [[], [100_000], [-2, -1]])
def test_a_response_has_the_same_limit(cuts):
    def is_established(size):
        handshake = ClientHandshake("/raft", (("Host", "x"),))
        head = head_of(size, b"HTTP/1.1 101 X\r\nUpgrade: raft\r\n")
        return any(handshake.receive(piece) for piece in split(head, cuts))

    assert is_established(LIMIT)
    with pytest.raises(HandshakeError):
        is_established(LIMIT + 1)


async def test_a_limit_in_uvicorns_settings_stays():
    options = {"h11_max_incomplete_event_size": 3 * LIMIT}
    async with uvicorn_server(Accepting(), RaftH11Protocol, **options) as (port, _):
        assert await is_accepted(port, [head_of(2 * LIMIT)])


async def test_only_some_connections_may_keep_a_large_head(kind, monkeypatch, no_connections):
    monkeypatch.setattr(accepting, "_LARGE_HEADS_MAX", 1)
    monkeypatch.setattr(accepting, "HEAD_SECONDS", 600)
    head = head_of(70_000)
    async with kind.serve(Accepting()) as port, AsyncExitStack() as stack:
        older = await stack.enter_async_context(raw_connection(port))
        newer = await stack.enter_async_context(raw_connection(port))
        older.send(head[:-1])
        await until(lambda: accepting._with_large_head)
        newer.send(head[:-1])
        assert await older.rest() == b""
        newer.send(head[-1:])
        assert (await newer.response())[0] == 202
        assert not accepting._with_large_head


async def test_httptools_takes_as_many_fields_as_fit_into_64_kib():
    async with uvicorn_server(Accepting(), RaftHttpToolsProtocol) as (port, _):
        assert await is_accepted(port, [REQUEST + b"a:\r\n" * 16_382 + b"\r\n"])
        assert not await is_accepted(port, [REQUEST + b"a:\r\n" * 16_383 + b"\r\n"])
