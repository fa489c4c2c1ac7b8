"""`admin_app` and the collector in an application."""

from __future__ import annotations

import asyncio
from pathlib import Path

import httpx
import pytest
from prometheus_client import REGISTRY

from harness.pages import block, run_python
from harness.servers.typed_nodes import Empty, EmptyFSM, TypedNodes
from harness.waiting import until
from rafthttp import EntryTooLargeError, Node
from rafthttp.admin import admin_app


def client(node: Node, token: str | None = None) -> httpx.AsyncClient:
    transport = httpx.ASGITransport(admin_app(node, token=token))
    return httpx.AsyncClient(transport=transport, base_url="http://localhost")


async def test_all_but_the_probes_need_the_token() -> None:
    async with Node(EmptyFSM()) as node, client(node, "right") as http:
        for path in ("/", "/dashboard.js", "/dashboard.css", "/servers", "/metrics"):
            for wrong in (b"", b"Bearer wrong", b"Basic", b"Basic \xff", b"Basic /w==", b"Basic a"):
                assert (await http.get(path, headers={b"Authorization": wrong})).status_code == 401
            assert (await http.get(path, auth=("right", "wrong"))).status_code == 401
            assert (await http.get(path, auth=("ann", "right"))).status_code == 200
        assert (await http.get("/healthz")).status_code == 200
        assert (await http.get("/readyz")).status_code == 503, "it has no members"


async def test_a_browsers_login_opens_nothing_but_the_dashboard() -> None:
    async with client(Node(EmptyFSM()), "right") as http:
        assert (await http.get("/kv/a", auth=("ann", "right"))).status_code == 401


async def test_a_node_that_does_not_run_says_so() -> None:
    async with client(Node(EmptyFSM())) as http:
        answer = await http.get("/servers")
        assert (answer.status_code, "never started" in answer.text) == (503, True)
        assert (await http.get("/metrics")).text == ""
        assert (await http.get("/", headers={"Host": "rebound.example"})).status_code == 403


async def test_the_applications_registry_has_the_metrics_on_any_thread() -> None:
    node = Node(EmptyFSM())
    await run_python(block("docs/reference/deployment.md", "REGISTRY"), node=node)
    value = REGISTRY.get_sample_value
    try:
        async with node:
            await node.apply(b"x")
            with pytest.raises(EntryTooLargeError):
                await node.apply(bytes(node.command_size_bytes_max + 1))
            assert await asyncio.to_thread(value, "raft_apply_total") == 2
            assert value("raft_apply_errors_total", {"outcome": "definite"}) == 1
        assert value("raft_apply_total") is None
    finally:
        REGISTRY.unregister(node.collector)


@pytest.mark.slow
async def test_the_reason_for_an_election_outlives_the_leader_unwatched(tmp_path: Path) -> None:
    async with TypedNodes(tmp_path, Empty) as nodes:
        leader = nodes.leader
        follower = nodes.running[(leader + 1) % 3]
        await until(lambda: follower.raft.metrics().leaders.terms(0)[-1].reason, "it is copied")
        await nodes.stop(leader)
        first, *others = await asyncio.gather(*(follower.overview() for _ in range(10)))
        assert str(first.leaders[-1].reason).startswith("no leader was known")
        assert all(other is first for other in others), "viewers share an answer"
