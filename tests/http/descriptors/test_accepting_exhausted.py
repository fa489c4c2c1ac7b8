"""A process without free descriptors pauses accepting, and goes on afterwards."""

import asyncio
import errno
import socket
from contextlib import ExitStack

from harness.waiting import until
from rafthttp.http.descriptors import accepting


class FailsOnce(socket.socket):
    def __init__(self):
        super().__init__()
        self.times = []

    def accept(self):
        self.times.append(asyncio.get_running_loop().time())
        if len(self.times) == 1:
            raise OSError(errno.EMFILE, "Too many open files")
        return super().accept()


async def test_the_waiting_client_is_accepted_after_a_pause(monkeypatch):
    class Closing(asyncio.Protocol):
        def connection_made(self, transport):
            transport.close()

        def connection_lost(self, exc):
            served.append(self)

    monkeypatch.setattr(accepting, "_PAUSE_SECONDS", 0.05)
    served, listening = [], FailsOnce()
    listening.bind(("127.0.0.1", 0))
    listening.listen()
    listening.setblocking(False)
    acceptor = accepting.SocketAcceptor(listening, Closing, lambda: None)
    with socket.create_connection(listening.getsockname()):
        await until(lambda: served)
    acceptor.close()
    await acceptor.wait_closed()
    assert listening.times[1] - listening.times[0] > 0.04


async def test_busy_connections_leave_an_eighth_of_a_limited_selector_free(monkeypatch):
    class Busy(asyncio.Protocol):
        def connection_made(self, transport):
            transports.append(transport)

    monkeypatch.setattr(accepting, "SELECTED_SOCKETS_MAX", 16)
    monkeypatch.setattr(accepting, "_accepted", set())
    transports = []
    listening = socket.create_server(("127.0.0.1", 0))
    listening.setblocking(False)
    acceptor = accepting.SocketAcceptor(listening, Busy, lambda: None)
    with ExitStack() as stack:
        for _ in range(20):
            stack.enter_context(socket.create_connection(listening.getsockname()))
        for closed_count in range(7):
            await until(lambda count=closed_count: len(transports) >= 14 + count)
            assert len(transports) == 14 + closed_count
            transports[closed_count].abort()
        for transport in transports:
            transport.abort()
    acceptor.close()
    await acceptor.wait_closed()
