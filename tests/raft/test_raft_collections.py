"""A server times the garbage collector while it runs, and its timers allow for what it finds."""

import gc
import time

from harness.raft.memory_cluster import MemoryCluster
from harness.waiting import until
from rafthttp.raft.types import State


async def test_after_a_long_collection_a_leader_waits_longer_for_its_quorum(caplog, monkeypatch):
    before = set(gc.callbacks)
    async with MemoryCluster() as cluster:
        leader = await cluster.leader()
        with monkeypatch.context() as patch:
            patch.setattr(time, "thread_time", lambda: 0.11 * gc.get_stats()[2]["collections"])
            gc.collect()
        cluster.disconnect(leader.id)
        await until(lambda: leader.state is not State.LEADER)
    assert "no reply from a quorum for 440 ms" in caplog.text
    assert set(gc.callbacks) <= before
