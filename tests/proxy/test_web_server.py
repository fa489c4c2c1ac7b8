"""Members use a WebSocket if a proxy is in front of a web server that keeps its socket."""

import asyncio
import time
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from harness.servers.call_streams import listening
from harness.servers.endpoints import (
    EchoReceiver,
    RecordingReceiver,
    keeping_socket,
    raw_connection,
    uvicorn_server,
)
from harness.servers.ports import free_ports
from harness.servers.proxies import TEMPLATES, Kind, Proxy, Upstream
from harness.waiting import until
from rafthttp.http import allow_everybody
from rafthttp.http.incoming.handler import Handler
from rafthttp.http.layer import Layer
from rafthttp.http.outgoing.dial import dial_tcp
from rafthttp.raft.types import ServerAddress


@pytest.mark.gate
@pytest.mark.parametrize("kind", ["nginx", "haproxy"])
async def test_websocket_pings_keep_a_stream_open_behind_a_proxy(
    kind: Kind, tmp_path: Path
) -> None:
    template = (TEMPLATES / ("nginx.conf" if kind == "nginx" else "haproxy.cfg")).read_text()
    address = ServerAddress(f"127.0.0.1:{free_ports(1)[0]}")
    handler = Handler(authorize=allow_everybody)
    async with uvicorn_server(keeping_socket(handler), "h11", ws="websockets-sansio") as (port, _):
        upstream = Upstream("n1", address, f"127.0.0.1:{port}")
        with closing(Proxy(kind, tmp_path / "proxy", template, [upstream], {"IDLE": "2s"})) as p:
            await asyncio.to_thread(p.start)
            layer = Layer("/raft", "127.0.0.1:1", Handler(), dial_tcp(), "auto", ping_seconds=0.1)
            accepting = asyncio.create_task(handler.accept())
            stream = await layer.dial(address, 5.0)
            echo, back = EchoReceiver(await accepting), RecordingReceiver(stream)
            begin = time.monotonic()
            while time.monotonic() < begin + 2.5:  # one ping would not be enough for this
                assert (echo.ended, back.ended) == (False, False), "cut"
                await asyncio.sleep(0.05)
            stream.write(b"still here")
            await back.until_data(b"still here")
            stream.close()
            await back.until_ended()
            await echo.until_ended()
            await handler.close()


@pytest.mark.gate
@pytest.mark.parametrize("carrier", ["raw", "websocket"])
async def test_no_call_fails_after_nginx_closed_an_idle_stream(
    carrier: str, tmp_path: Path
) -> None:
    template = (TEMPLATES / "nginx.conf").read_text()
    async with listening(carrier=carrier) as pair:
        leader, (pair.port,) = pair.address, free_ports(1)
        upstreams = [Upstream("n1", pair.address, leader)]
        with closing(Proxy("nginx", tmp_path / "proxy", template, upstreams, {"IDLE": "1s"})) as p:
            await asyncio.to_thread(p.start)
            assert (await pair.call(b"first")).body == b"first"
            await until(lambda: pair.streams[0].is_closing, "nginx closes the stream")
            assert (await pair.call(b"next")).body == b"next"
            assert len(pair.streams) == 2
            pair.calls.close()


@pytest.mark.gate
@pytest.mark.parametrize("kind", ["nginx", "haproxy"])
async def test_the_body_of_an_upgrade_request_stays_a_body(kind: Kind, tmp_path: Path) -> None:
    """As a request it would have no `X-Forwarded-For`, and `trust=` could admit it."""

    async def application(_scope: Any, receive: Any, send: Any) -> None:
        started.set()
        body = (await receive())["body"]
        headers = [(b"content-length", b"%d" % len(body))]
        await send({"type": "http.response.start", "status": 200, "headers": headers})
        await send({"type": "http.response.body", "body": body})

    template = (TEMPLATES / ("nginx.conf" if kind == "nginx" else "haproxy.cfg")).read_text()
    head = b"GET / HTTP/1.1\r\nHost: a\r\nConnection: upgrade\r\nUpgrade: raft\r\n%b\r\n\r\n"
    hidden = b"DELETE /raft?id=n1 HTTP/1.1\r\nHost: a\r\n\r\n"
    started, (listen,) = asyncio.Event(), free_ports(1)
    async with uvicorn_server(application, "httptools") as (port, _):
        upstream = Upstream("n1", f"127.0.0.1:{listen}", f"127.0.0.1:{port}")
        with closing(Proxy(kind, tmp_path / "proxy", template, [upstream], {"IDLE": "1h"})) as p:
            await asyncio.to_thread(p.start)
            for field, body in (
                (b"Content-Length: %d" % len(hidden), hidden),
                (b"Transfer-Encoding: chunked", b"%x\r\n%b\r\n0\r\n\r\n" % (len(hidden), hidden)),
            ):
                async with raw_connection(listen) as client:
                    started.clear()
                    client.send(head % field)
                    await until(started.is_set)
                    client.send(body)
                    assert (await client.response())[2] == hidden
