"""A `Client` reaches a member through nginx, whether that passes upgrades or not."""

import asyncio
from contextlib import asynccontextmanager, closing

import pytest

from harness.servers.ports import free_ports
from harness.servers.proxies import Proxy, Upstream
from harness.servers.streaming_clients import Tally, calling
from rafthttp import Client, EntryTooLargeError, Node
from rafthttp.http import Listener

SERVER = "server { listen @LISTEN@; location / { proxy_pass http://@NODE@; %s } }"
UPGRADES = """
    proxy_http_version 1.1;
    proxy_set_header Upgrade $http_upgrade;
    proxy_set_header Connection $http_connection;
"""


@asynccontextmanager
async def through_nginx(directory, settings):
    (port,) = free_ports(1)
    async with (
        Node(Tally, address=f"127.0.0.1:{port}") as node,
        Listener(node.handler, "127.0.0.1", 0) as listener,
    ):
        upstreams = [Upstream("n1", node.address, f"127.0.0.1:{listener.port}")]
        with closing(Proxy("nginx", directory, SERVER % settings, upstreams, {})) as proxy:
            await asyncio.to_thread(proxy.start)
            async with calling(Client([node.address], timeout=600)) as caller:
                yield caller


@pytest.mark.gate
async def test_calls_use_a_stream_which_has_no_limit_for_bodies(tmp_path):
    async with through_nginx(tmp_path, UPGRADES) as caller:
        assert await caller.call(Tally.add, bytes(2 << 20)) == 1
        await caller.use_stream()


@pytest.mark.gate
async def test_without_upgrades_calls_are_requests_and_the_limit_is_named(tmp_path):
    async with through_nginx(tmp_path, "") as caller:
        assert [await caller.call(Tally.add) for _ in range(20)] == list(range(1, 21))
        with pytest.raises(EntryTooLargeError, match="limit for bodies in the proxy"):
            await caller.call(Tally.add, bytes(2 << 20))
