"""The relay that puts a distance between the hosts of a benchmark."""

import socket
import time

from bench.peers.delay_relay import DelayRelay


def test_both_directions_are_delayed_and_data_arrives_before_the_end(request):
    relay = DelayRelay()
    request.addfinalizer(relay.stop)
    relay.ask({"delay_ms": 20})
    with socket.create_server(("127.0.0.1", 0)) as listener:
        port = relay.port_to(listener.getsockname()[1])
        with socket.create_connection(("127.0.0.1", port)) as client:
            with listener.accept()[0] as server:
                began = time.monotonic()
                client.sendall(b"x")
                server.sendall(server.recv(1))
            assert client.recv(1) == b"x"
            assert time.monotonic() - began >= 0.04
            assert client.recv(1) == b""
