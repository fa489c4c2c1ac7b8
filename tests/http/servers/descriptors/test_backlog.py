"""A mounted node lets the web server accept waiting connections before further requests begin."""

from __future__ import annotations

import asyncio
import socket
import sys
from contextlib import ExitStack

import pytest

from harness.memory_cluster import Recorder
from harness.servers.endpoints import uvicorn_server
from harness.servers.in_memory import in_memory
from harness.servers.ports import free_ports
from harness.waiting import until
from rafthttp import Node
from rafthttp.http.servers.descriptors import backlog as backlog_module
from rafthttp.http.servers.descriptors.backlog import Backlog
from rafthttp.http.servers.descriptors.guard import DescriptorGuard


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux reports arrivals")
def test_uvloop_accepts_a_burst_of_connections_before_their_requests_begin(monkeypatch):
    uvloop = pytest.importorskip("uvloop")
    monkeypatch.setattr(backlog_module, "DRAIN_SECONDS_MAX", 60.0)
    accepted: list[int] = []

    async def main():
        async def app(scope, receive, send):
            if scope["type"] == "http":
                accepted.append(len(server.server_state.connections))
                await send({"type": "http.response.start", "status": 204})
                await send({"type": "http.response.body"})

        (port,) = free_ports(1)
        node = Node(Recorder(), **in_memory(1, [f"127.0.0.1:{port}"]))
        async with node, uvicorn_server(node.mount(app), "h11", port) as (_, server):
            with ExitStack() as stack:
                await until(lambda: guards, "the node finds the listening socket")
                for _ in range(20):
                    client = stack.enter_context(socket.create_connection(("127.0.0.1", port)))
                    client.sendall(b"GET / HTTP/1.1\r\nHost: x\r\n\r\n")
                await until(lambda: len(accepted) == 20)

    guards = []

    def guard(*arguments, **options):
        guards.append(DescriptorGuard(*arguments, **options))
        return guards[-1]

    monkeypatch.setattr("rafthttp.node.hand_over.DescriptorGuard", guard)
    uvloop.run(main())
    assert min(accepted) >= 19  # the last one may not be counted yet


async def test_a_lone_connection_holds_no_request():
    backlog = Backlog()
    backlog.drain(lambda: False)
    assert not backlog.is_draining
    await backlog.drained()
    assert not backlog.is_draining


async def test_a_flood_of_connections_holds_requests_only_once(monkeypatch):
    monkeypatch.setattr(backlog_module, "REST_SECONDS", 60.0)
    backlog = Backlog()
    backlog.drain(lambda: True)
    await backlog.drained()
    backlog.drain(lambda: True)
    await asyncio.sleep(0)
    assert not backlog.is_draining
