"""The entries behind a long command wait in the log store, and not in memory."""

import asyncio
import threading

import pytest

from harness.raft.memory_cluster import MemoryCluster, Recorder
from harness.waiting import until
from rafthttp.raft.runtime import driver


@pytest.mark.interpreted
async def test_a_backlog_leaves_the_cache_and_is_applied_whole(monkeypatch):
    monkeypatch.setattr(driver, "BLOCKING_UNAPPLIED_BYTES_MAX", 10_000)
    gate = threading.Event()

    class Gated(Recorder):
        blocking = True

        def apply(self, log):
            gate.wait(20)
            return super().apply(log)

    async with MemoryCluster(1, make_fsm=Gated) as cluster:
        leader = await cluster.leader()
        commands = [bytes([number]) * 1000 for number in range(50)]
        calls = [asyncio.create_task(leader.apply(commands[0]))]
        try:
            await until(lambda: leader.stats()["applying_index"] is not None)
            calls += [asyncio.create_task(leader.apply(command)) for command in commands[1:]]
            await until(lambda: leader._driver.cache.first > 45)
        finally:
            gate.set()
        await asyncio.gather(*calls)
        assert cluster.fsms[leader.id].data == commands
