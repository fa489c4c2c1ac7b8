"""A member that stops while a worker passes it a connection does not wait for that connection."""

import asyncio
import socket
from types import SimpleNamespace

import pytest
import uvloop

from rafthttp.host.passing import PassedRequest
from rafthttp.node.member_process.passed import PassedSockets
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
