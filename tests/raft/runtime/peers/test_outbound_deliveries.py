"""Which snapshots a leader counts as on their way, while commits wait for them."""

import asyncio
from dataclasses import replace

import pytest

from harness.clocks.virtual_time import in_virtual_time
from harness.raft.memory_cluster import MemoryCluster
from harness.waiting import until
from rafthttp.raft.raft import deliveries_of
from rafthttp.testing.cluster import fast_config


@pytest.mark.parametrize("mebibytes", [1, 5])
@in_virtual_time
async def test_a_snapshot_that_waits_for_its_restore_has_arrived(mebibytes):
    async with MemoryCluster(config=replace(fast_config(), trailing_logs=0)) as cluster:
        leader = await cluster.leader()
        behind, other = (name for name in cluster.ids if name != leader.id)
        await cluster.stop(behind)
        for _ in range(2 * mebibytes):
            await leader.apply(bytes(1 << 19))
        await leader.snapshot()
        applier = (await cluster.start(behind))._driver.applier
        await applier.hold()  # as a long restore
        transfers = leader._driver._outbound._snapshots.progress
        await until(lambda: behind in transfers and transfers[behind].done >= mebibytes << 20)
        await cluster.stop(other)
        write = asyncio.ensure_future(leader.apply(b"waits for the restore"))
        await until(lambda: leader.commit_index < leader.last_index)
        assert transfers[behind].done == transfers[behind].size
        assert behind not in deliveries_of(leader)
        applier.release()
        await write
