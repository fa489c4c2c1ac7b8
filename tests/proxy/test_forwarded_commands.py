"""A proxy that is reloaded cuts call streams, and no command of a bare `FSM` fails."""

import asyncio
from contextlib import AsyncExitStack
from pathlib import Path

import pytest

from harness.raft.memory_cluster import Recorder
from harness.servers.in_memory import STABLE_LEADER, in_memory
from harness.servers.ports import free_ports
from harness.servers.proxies import Upstream, running_proxy
from harness.servers.writers import writing_without_failure
from harness.waiting import until
from rafthttp import Node
from rafthttp.http import Listener


@pytest.mark.parametrize("template", ["nginx.conf", "haproxy.cfg"])
async def test_reloads_of_a_proxy_fail_no_forwarded_command(template: str, tmp_path: Path) -> None:
    public = [f"127.0.0.1:{port}" for port in free_ports(3)]
    nodes: list[Node] = [
        Node(Recorder(), config=STABLE_LEADER, **in_memory(number, public)) for number in (1, 2, 3)
    ]
    async with AsyncExitStack() as stack:
        upstreams: list[Upstream] = []
        for node in nodes:
            await stack.enter_async_context(node)
            assert node.handler is not None
            listener = await stack.enter_async_context(Listener(node.handler, "127.0.0.1", 0))
            upstreams.append(Upstream(node.id, node.address, f"127.0.0.1:{listener.port}"))
        proxy = stack.enter_context(running_proxy(tmp_path / "proxy", template, upstreams))
        await until(lambda: len(nodes[0].raft.get_configuration().configuration.voters) == 3)
        async with writing_without_failure(nodes[1:]):
            for _ in range(5):
                await asyncio.to_thread(proxy.reload)
