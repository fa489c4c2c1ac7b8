"""A recovery makes a node a member, whatever it had noted about its former cluster."""

from contextlib import closing

import pytest

from harness.servers.typed_nodes import Empty, TypedNodes
from harness.waiting import until
from rafthttp import Config, Configuration, Server, recover_cluster
from rafthttp.member.membership.notes import Notes
from rafthttp.raft import FileSnapshotStore, SqliteStore

pytestmark = pytest.mark.wide


@pytest.mark.parametrize("before", ["has left", "was joining"])
async def test_a_recovered_node_is_a_member(before, tmp_path):
    async with TypedNodes(tmp_path, Empty, 2) as nodes:
        await nodes.running[0].cache.set("key", "value")
        number = nodes.leader  # its removal is the last entry of its log
        node = nodes.running[number]
        alone = Configuration((Server(node.id, node.address),))
        other_address = nodes.running[1 - number].address
        if before == "has left":
            await node.leave()
        await nodes.stop(1 - number)
        await nodes.stop(number)

        directory = tmp_path / node.id
        with closing(SqliteStore.open(directory, None)) as store:
            if before == "was joining":
                await Notes(node.id, store).begin_join([other_address])
            snapshots = FileSnapshotStore(directory / "snapshots")
            await recover_cluster(Config(node.id), Empty, store, snapshots, alone)

        node = await nodes.start(number)
        assert (node.is_member, node.has_left) == (True, False)
        assert await node.cache.get("key") == "value"
        await until(lambda: not node._runner.parts().membership.is_joining, "the end of the join")
