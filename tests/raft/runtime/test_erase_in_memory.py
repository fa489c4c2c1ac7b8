"""What an erasure leaves in the stores, and that a refused one deletes nothing."""

from unittest.mock import Mock

import pytest

from harness.clocks.virtual_time import in_virtual_time
from harness.raft.memory_cluster import MemoryCluster
from rafthttp.raft.errors import SnapshotError
from rafthttp.raft.raft import state_owner
from rafthttp.raft.runtime.erase import erase
from rafthttp.raft.runtime.first_copy import FIRST_STATE
from rafthttp.raft.runtime.on_disk.position import SAVED_STATE


@pytest.mark.parametrize("key", [FIRST_STATE, SAVED_STATE])
@in_virtual_time
async def test_an_erasure_leaves_no_older_entry_and_no_copy_of_the_state(key):
    async with MemoryCluster(1) as cluster:
        raft = await cluster.leader()
        store = cluster.stores["n1"]
        await raft.apply(b"before")
        store.set({key: b"an old copy"})
        erased = await erase(state_owner(raft), check=lambda: None)
        await raft.apply(b"after")
        assert store.get(key) is None
        assert store.first_index() == store.last_index() == erased.snapshot.index + 1
        assert list(cluster.snapshots["n1"].list()) == [erased.snapshot]


@pytest.mark.parametrize("passed_checks", [0, 1], ids=["before the snapshot", "after it"])
@in_virtual_time
async def test_a_refused_erasure_deletes_nothing(passed_checks):
    check = Mock(side_effect=[None] * passed_checks + [SnapshotError("the log is needed")])
    async with MemoryCluster(1) as cluster:
        raft = await cluster.leader()
        store = cluster.stores["n1"]
        await raft.apply(b"before")
        store.set({SAVED_STATE: b"an old copy"})
        with pytest.raises(SnapshotError, match="the log is needed"):
            await erase(state_owner(raft), check)
        assert store.first_index() == 1
        assert store.get(SAVED_STATE) == b"an old copy"
