"""The relays that cut the network find the server that has opened a connection."""

import os
import socket
import sys
from contextlib import ExitStack, closing
from types import SimpleNamespace

import pytest

from harness.relays.cutting import CuttingRelays, inode_of
from rafthttp.http.validation import split_address

pytestmark = pytest.mark.skipif(not sys.platform.startswith("linux"), reason="needs /proc")


def connect_from(stack, port, target):
    connection = stack.enter_context(socket.socket())
    connection.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    connection.bind(("127.0.0.1", port))
    connection.connect(target)
    return connection


def test_connections_that_share_a_port_are_told_apart():
    """The kernel gives one port to connections with different targets, also to closed ones."""
    with ExitStack() as stack:
        servers = [stack.enter_context(socket.create_server(("127.0.0.1", 0))) for _ in range(6)]
        first = connect_from(stack, 0, servers[0].getsockname())
        port = first.getsockname()[1]
        others = [connect_from(stack, port, server.getsockname()) for server in servers[1:]]
        others.pop().close()
        for connection in [first, *others]:
            inode = inode_of(port, connection.getpeername()[1])
            assert inode == os.fstat(connection.fileno()).st_ino


def test_a_cut_link_holds_its_bytes_back_until_it_is_healed():
    with ExitStack() as stack:
        relays = stack.enter_context(closing(CuttingRelays(2)))
        relays.watch([SimpleNamespace(process=SimpleNamespace(pid=os.getpid()))])
        server = stack.enter_context(socket.create_server(split_address(relays.listen(1))))
        sender = connect_from(stack, 0, split_address(relays.advertise(1)))
        receiver = stack.enter_context(server.accept()[0])
        relays.cut([(0, 1)])
        sender.sendall(b"held")
        receiver.settimeout(0.2)
        with pytest.raises(TimeoutError):
            receiver.recv(4)
        relays.heal()
        receiver.settimeout(None)
        assert receiver.recv(4) == b"held"
