"""A request that is given up halfway resets its connection, so its rest does not fill the link."""

import asyncio
import socket
import time
from contextlib import closing

import pytest

from harness.waiting import TIMEOUT_SECONDS
from rafthttp.client.connection import CallConnection
from rafthttp.http.outgoing.attempt_limit import AttemptLimit
from rafthttp.http.outgoing.connection import ClientConnection
from rafthttp.http.outgoing.dial import dial_tcp
from rafthttp.raft.errors import ForwardError

LARGE = 8 << 20
"""More than the buffers of both sockets hold."""


async def abandon_call(address, size):
    ours = socket.create_connection(address)
    with closing(CallConnection(ours.detach())) as connection, pytest.raises(ForwardError):
        await connection.call_on_loop(bytes(size), 0.01)


async def abandon_http_request(address, size):
    host, port = address
    connection = ClientConnection(await dial_tcp()(f"{host}:{port}", TIMEOUT_SECONDS))
    connection.limit = AttemptLimit(TIMEOUT_SECONDS, time.monotonic)
    connection.limit.start(TIMEOUT_SECONDS, size)
    with pytest.raises(TimeoutError):
        async with asyncio.timeout(0.01):
            await connection.send("POST", "/", (), bytes(size), response_size_bytes_max=1)
    connection.abort()


def ends_with_reset(listener):
    try:
        theirs, _ = listener.accept()
        with theirs:
            theirs.settimeout(TIMEOUT_SECONDS)
            while theirs.recv(1 << 20):
                pass
    except ConnectionError:
        return True
    return False


@pytest.mark.parametrize("abandon", [abandon_call, abandon_http_request])
@pytest.mark.parametrize(("size", "is_reset"), [(100, False), (LARGE, True)])
async def test_only_a_request_that_has_not_arrived_resets_its_connection(abandon, size, is_reset):
    with socket.create_server(("127.0.0.1", 0)) as listener:
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 1 << 16)
        await abandon(listener.getsockname(), size)
        assert await asyncio.to_thread(ends_with_reset, listener) == is_reset
