"""The errors of a deployment keep their classes, and a visitor gets the pause's answer."""

import pytest

from harness.queues.paused_cluster import begin_pause
from harness.servers.typed_nodes import TypedNodes
from harness.state.linked_copies import LinkedHost
from harness.state.paused_shops import CentShop, EuroShop
from harness.state.shop_releases import call
from harness.waiting import until
from rafthttp import AsyncClient, Node, PausedError, TimedOutError, VersionError
from rafthttp.node.web.failed_requests import Visit
from rafthttp.state.builtin.versions import Versions


def is_maintenance(error):
    answer = Visit().answer(error)
    assert answer.status == 503
    return "Retry-After" in answer.headers and "maintenance" in answer.text


@pytest.mark.parametrize("is_paused", [True, False])
async def test_a_new_client_is_refused_by_an_old_member_and_told_of_maintenance_only_in_a_pause(
    is_paused,
):
    async with Node(CentShop) as node, AsyncClient(node) as client:
        await node.call(CentShop.add, 450)
        if is_paused:
            await begin_pause(node)
        with pytest.raises(VersionError) as caught:
            await client.call(EuroShop.add, "4.50")
        assert is_maintenance(caught.value) is is_paused


@pytest.mark.wide
async def test_an_old_worker_of_a_new_member_tells_of_the_pause(tmp_path):
    async with LinkedHost() as host:
        async with Node(CentShop, data_dir=tmp_path) as old:
            await old.call(CentShop.add, 450)
            await begin_pause(old)
            await old.raft.snapshot()
        await host.start(Node(EuroShop, data_dir=tmp_path), is_successor=True)
        worker = await host.add(CentShop)
        await worker.call(Versions.end_pause, 0)  # it ends nothing, but opens the session
        with pytest.raises(PausedError) as caught:
            await worker.call(CentShop.add, 100, timeout=1)
        assert is_maintenance(caught.value)


@pytest.mark.slow
async def test_a_member_without_a_leader_tells_of_the_pause(tmp_path):
    async with TypedNodes(tmp_path, CentShop, 2) as nodes:
        node = nodes.running[0]
        await call(node, "add", 450)
        await begin_pause(node)
        await nodes.stop(1)
        await until(lambda: node.leader is None, "the leader is lost")
        with pytest.raises(TimedOutError) as caught:
            await node.read_index(timeout=0.05)
        assert is_maintenance(caught.value)
