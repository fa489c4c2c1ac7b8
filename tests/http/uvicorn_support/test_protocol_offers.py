"""A request that offers an unknown upgrade, such as h2c, is served as HTTP/1.1."""

import asyncio
import random
import re
from contextlib import closing
from typing import Any

import pytest

from harness.servers.endpoints import ServerKind, uvicorn_server
from harness.waiting import TIMEOUT_SECONDS
from rafthttp.http import Handler
from rafthttp.http.uvicorn_support.httptools import RaftHttpToolsProtocol
from rafthttp.http.uvicorn_support.protocol import RaftH11Protocol

OFFER = b"Connection: Upgrade, HTTP2-Settings\r\nUpgrade: h2c\r\nHTTP2-Settings: AAMAAABk\r\n"
OFFERS = [b"", OFFER, b"connection: upgrade\r\nupgrade: TLS/1.2, x\r\n", b"Upgrade: h2c\r\n"]
HIDDEN = b"DELETE /hidden HTTP/1.1\r\nHost: a\r\n\r\n"
LAST = b"PUT /last HTTP/1.1\r\nHost: a\r\nConnection: upgrade, close\r\nUpgrade: h2c\r\n"
END = b"</last 1 z>"
PROTOCOLS = pytest.mark.parametrize("protocol", [RaftH11Protocol, RaftHttpToolsProtocol])


async def echo(scope: Any, receive: Any, send: Any) -> None:
    body, message = b"", {"more_body": True}
    while message.get("more_body"):
        message = await receive()
        body += message["body"]
    text = b"<%b %d %b>" % (scope["raw_path"], b"upgrade" in dict(scope["headers"]), body)
    headers = [(b"content-length", b"%d" % len(text))]
    await send({"type": "http.response.start", "status": 200, "headers": headers})
    await send({"type": "http.response.body", "body": text})


def dialogue(chance: random.Random) -> tuple[bytes, list[bytes]]:
    sent, expected = b"", []
    for number in range(5):
        offer, body = (
            chance.choice(OFFERS),
            chance.choice([b"", b"v", HIDDEN, HIDDEN + b"v" * 5000]),
        )
        method = chance.choice([b"PUT", b"POST", b"GET"])
        sent += b"%b /%d HTTP/1.1\r\nHost: a\r\n%b" % (method, number, offer)
        if body and chance.random() < 0.5:
            sent += b"Transfer-Encoding: chunked\r\n\r\n%x\r\n%b\r\n0\r\n\r\n" % (len(body), body)
        else:
            sent += b"Content-Length: %d\r\n\r\n%b" % (len(body), body)
        expected.append(b"/%d %d %b" % (number, bool(offer), body))
    return sent + LAST + b"Content-Length: 1\r\n\r\nz", [*expected, b"/last 1 z"]


@pytest.mark.slow
@PROTOCOLS
async def test_no_request_hides_in_a_body_or_is_lost(protocol: Any, caplog: Any) -> None:
    async with uvicorn_server(echo, protocol, log_config=None) as (port, _):
        for seed in range(30):
            chance = random.Random(seed)
            sent, expected = dialogue(chance)
            reader, writer = await asyncio.open_connection("127.0.0.1", port)
            with closing(writer):
                while sent:
                    cut = chance.choice([1, 30, 200, len(sent)])
                    writer.write(sent[:cut])
                    sent = sent[cut:]
                    await asyncio.sleep(0)
                received = await asyncio.wait_for(reader.readuntil(END), TIMEOUT_SECONDS)
            assert re.findall(rb"<([^>]*)>", received) == expected, seed
    assert "upgrade" not in caplog.text


@PROTOCOLS
async def test_a_client_that_expects_100_gets_it_once(protocol: Any) -> None:
    async with uvicorn_server(echo, protocol) as (port, _), asyncio.timeout(TIMEOUT_SECONDS):
        reader, writer = await asyncio.open_connection("127.0.0.1", port)
        with closing(writer):
            writer.write(LAST + b"Expect: 100-continue\r\nContent-Length: 1\r\n\r\n")
            assert await reader.readuntil(b"\r\n\r\n") == b"HTTP/1.1 100 Continue\r\n\r\n"
            writer.write(b"z")
            assert (await reader.readuntil(END)).startswith(b"HTTP/1.1 200 ")


async def test_the_endpoint_answers_as_without_the_offer(kind: ServerKind) -> None:
    answers = []
    async with kind.serve(Handler()) as port, asyncio.timeout(TIMEOUT_SECONDS):
        for offer in (b"", OFFER):
            reader, writer = await asyncio.open_connection("127.0.0.1", port)
            with closing(writer):
                head = b"PUT /raft?op=a HTTP/1.1\r\nHost: a\r\n%bContent-Length: %d\r\n\r\n"
                writer.write(head % (offer, len(HIDDEN)) + HIDDEN)
                answers.append(await reader.readline())
    assert answers[0] == answers[1]
