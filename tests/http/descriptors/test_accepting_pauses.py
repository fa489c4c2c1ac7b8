"""A server that was paused for longer than its timeouts answers the requests that have arrived."""

import asyncio

import pytest

from harness.servers.endpoints import raw_connection
from harness.waiting import until
from rafthttp.http.descriptors import accepting
from rafthttp.http.incoming.handler import Handler
from rafthttp.http.servers.listener import IDLE_SECONDS

REQUEST = b"DELETE /raft?id=n9 HTTP/1.1\r\nHost: x\r\n\r\n"
# The clock of uvloop cannot be moved. `tests/process/replication/test_lease_reads.py` pauses a real
# process.
SERVERS = ["listener-asyncio", "uvicorn-httptools-asyncio", "uvicorn-h11-asyncio"]


@pytest.mark.usefixtures("no_connections")
@pytest.mark.parametrize("is_first", [True, False], ids=["new", "kept alive"])
@pytest.mark.parametrize("kind", SERVERS, indirect=True)
async def test_a_request_that_is_unread_at_the_timeout_is_answered(kind, is_first, monkeypatch):
    loop = asyncio.get_running_loop()
    read_clock = loop.time
    handler = Handler()

    async def accept_changes():
        async for request in handler.requests():
            request.respond()

    accepting_changes = asyncio.create_task(accept_changes())
    async with kind.serve(handler) as port, raw_connection(port) as client:
        if not is_first:
            client.send(REQUEST)
            await client.response()
        await until(lambda: accepting._waiting, "the server waits for a request")
        monkeypatch.setattr(loop, "time", lambda: read_clock() + IDLE_SECONDS)
        await asyncio.sleep(0)  # now the loop has polled, and runs the timers next
        client.send(REQUEST)
        assert (await client.response())[0] == 200
    await accepting_changes
