"""Large entries lead to snapshots, and their disk space is given back."""

import asyncio
from dataclasses import replace
from pathlib import Path

import pytest

from harness.clocks.virtual_time import in_virtual_time
from harness.raft.memory_cluster import MemoryCluster
from harness.servers.typed_nodes import EmptyFSM
from harness.waiting import until
from rafthttp import BytesSnapshot, Config, Node
from rafthttp.raft.raft import copy_control
from rafthttp.raft.runtime.snapshots.log_size import LogSize
from rafthttp.testing.cluster import fast_config

MIB = 1 << 20


@pytest.mark.parametrize(("state_mib", "kept", "next_due"), [(0, 12, 120), (50, 50, 150)])
def test_the_limits_grow_with_the_state(state_mib: int, kept: int, next_due: int) -> None:
    due: list[int] = []
    index = 0
    size = LogSize(20 * MIB, lambda: due.append(index))
    for index in range(1, 101):
        size.applied(index, MIB)
    assert due[0] == 20
    size.attempted()
    assert size.taken(100, state_mib * MIB) == 100 - kept
    due.clear()
    for index in range(101, 200):
        size.applied(index, MIB)
    assert due[0] == next_due


def test_a_small_log_is_kept() -> None:
    size = LogSize(MIB, lambda: None)
    size.applied(5, 11 * MIB)
    size.applied(9, 50 * MIB)  # while the snapshot is written
    assert size.taken(5, 100) == 0


def test_entries_before_a_snapshot_still_count_for_a_member_that_needs_them() -> None:
    size = LogSize(MIB, lambda: None)
    for index in range(1, 101):
        size.applied(index, MIB)
    size.taken(100, 0)
    assert size.bytes_after(10, 100) // MIB == 90
    size.applied(100_000, 0)
    assert size.bytes_after(100, 100_000) > MIB, "empty commands take space, too"


class Large(EmptyFSM):
    def snapshot(self):
        return BytesSnapshot(bytes(4 * MIB))


@pytest.mark.parametrize("is_received", [False, True])
@in_virtual_time
async def test_a_snapshot_that_another_process_took_raises_the_limit_too(is_received):
    config = replace(fast_config(), snapshot_threshold_bytes=MIB, trailing_logs=0)
    async with MemoryCluster(1, make_fsm=Large, config=config) as cluster:
        leader = await cluster.leader()
        await leader.barrier()
        index = (await leader.snapshot()).index
        await leader.apply(bytes(2 * MIB))
        if is_received:
            raft = await cluster.start("n2")
            await leader.add_nonvoter("n2", "n2:1")
        else:
            await cluster.stop("n1")
            raft = await cluster.start("n1")
            leader = raft
        await asyncio.sleep(2)
        assert raft.applied_index > index
        assert raft.stats()["last_snapshot_index"] == index
        assert copy_control(raft).snapshot_seconds > 0, "snapshots by time allow for the size"
        await leader.apply(bytes(2 * MIB))
        await until(lambda: raft.stats()["last_snapshot_index"] > index)


@pytest.mark.wide
async def test_few_large_entries_lead_to_a_snapshot_and_a_small_file(tmp_path: Path) -> None:
    config = Config(snapshot_threshold_bytes=90 * MIB)
    async with Node(EmptyFSM(), data_dir=tmp_path, config=config) as node:
        for _ in range(89):
            await node.apply(bytes(MIB))
        assert node.raft.stats()["last_snapshot_index"] == 0
        assert (tmp_path / "raft.db").stat().st_size > 80 * MIB
        await node.apply(bytes(MIB))
        await until(lambda: (tmp_path / "raft.db").stat().st_size < 17 * MIB, "space is given back")
