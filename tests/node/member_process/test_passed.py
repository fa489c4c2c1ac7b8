"""Connections that a worker passes to its member: a stop meanwhile, the log, and large heads."""

import asyncio
import logging
import socket
from types import SimpleNamespace

import pytest
import uvloop

from harness.clocks.log_limit_clock import stop_log_limit_clock
from rafthttp.host.passing import PassedRequest
from rafthttp.http.messages import Response
from rafthttp.node.member_process.passed import PassedSockets
from rafthttp.raft.support.log_limit import BURST_LINES
from rafthttp.support.frames import framed

REQUEST = PassedRequest(b"GET /raft HTTP/1.1\r\nHost: localhost\r\n\r\n")


async def stop_after(turns):
    passed = PassedSockets(SimpleNamespace(path="/raft", timeout=5.0, handler=None))
    (worker, member), (visitor, connection) = socket.socketpair(), socket.socketpair()
    with worker, member, visitor:
        member.setblocking(False)
        worker.sendall(framed(REQUEST))
        serving = asyncio.create_task(passed.serve(member, [connection.detach()]))
        for _ in range(turns):
            await asyncio.sleep(0)
        serving.cancel()
        await asyncio.wait([serving])
        async with asyncio.timeout(10):
            await passed.close()
            visitor.setblocking(False)
            while await asyncio.get_running_loop().sock_recv(visitor, 1000):
                pass


@pytest.mark.parametrize("factory", [asyncio.new_event_loop, uvloop.new_event_loop])
def test_a_stop_at_any_turn_of_the_loop_ends_the_connection(factory, caplog):
    for turns in range(1, 12):
        with asyncio.Runner(loop_factory=factory) as runner:
            runner.run(stop_after(turns))
    assert "internal error" not in caplog.text


def refusing_member():
    async def refuse(_):
        return Response(403)

    handler = SimpleNamespace(handle=refuse)
    return PassedSockets(SimpleNamespace(path="/raft", timeout=30.0, handler=handler))


async def status_line_for(passed, request):
    loop = asyncio.get_running_loop()
    worker, member = socket.socketpair()
    visitor, connection = socket.socketpair()
    with worker, visitor:
        for end in worker, member, visitor:
            end.setblocking(False)
        await asyncio.gather(
            loop.sock_sendall(worker, framed(request)), passed.serve(member, [connection.detach()])
        )
        return await loop.sock_recv(visitor, 12)


async def test_refused_requests_cannot_fill_the_log(caplog, monkeypatch):
    stop_log_limit_clock(monkeypatch)
    caplog.set_level(logging.INFO, "rafthttp.node")
    passed = refusing_member()
    for _ in range(2 * BURST_LINES):
        await status_line_for(passed, REQUEST)
    await passed.close()
    assert caplog.text.count("answered GET /raft") == BURST_LINES


async def test_only_the_web_server_limits_the_head_of_a_passed_request():
    request = PassedRequest(REQUEST.received.replace(b"localhost", b"x\r\nX: " + b"a" * 400_000))
    passed = refusing_member()
    assert await status_line_for(passed, request) == b"HTTP/1.1 403"
    await passed.close()
