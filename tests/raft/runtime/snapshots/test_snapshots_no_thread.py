"""A server that gets no thread for a snapshot goes on, and tries again."""

import pytest

from harness.faults.thread_limit import refuse_threads
from harness.raft.gated_snapshots import apply_many, cluster_of
from harness.waiting import until
from rafthttp.raft.errors import SnapshotError


async def test_a_snapshot_fails_with_the_reason_and_the_next_one_is_taken(monkeypatch):
    async with cluster_of(1) as cluster:
        leader = await cluster.leader()
        await apply_many(leader, 3)
        refuse_threads(monkeypatch, "rafthttp-persist", 1)
        with pytest.raises(SnapshotError, match="can't start new thread"):
            await leader.snapshot()
        assert (await leader.snapshot()).index == leader.applied_index


@pytest.mark.slow
@pytest.mark.parametrize("name", ["rafthttp-send", "rafthttp-install"])
async def test_a_follower_still_gets_its_snapshot(monkeypatch, name):
    async with cluster_of(3) as cluster:
        leader = await cluster.leader()
        behind = next(server for server in cluster.stores if server != leader.id)
        await cluster.stop(behind)
        await apply_many(leader, 20)
        meta = await leader.snapshot()
        refused = refuse_threads(monkeypatch, name, 1)
        follower = await cluster.start(behind)
        await until(lambda: follower.applied_index >= meta.index)
        assert refused == [name]
