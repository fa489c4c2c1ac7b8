"""A backup that was taken during a pause does not pause the cluster that it begins."""

import io
from decimal import Decimal

import pytest

from harness.queues.paused_cluster import begin_drain, cluster_state_of
from harness.state.paused_shops import CentShop, EuroShop
from harness.waiting import TIMEOUT_SECONDS
from rafthttp import Node, PausedError, Server, migration
from rafthttp.features.cluster_state import ClusterState
from rafthttp.raft import MemorySnapshotStore, MemoryStore, restore_backup


async def restore_paused(directory, machine):
    """Return a node with the backup that the leader has kept of a paused migration."""
    async with Node(CentShop, data_dir=directory) as node:
        await node.call(CentShop.add, 450)
        await begin_drain(node)
        await node._typed.calls.call(ClusterState.begin_pause, (), {})
    async with Node(CentShop, data_dir=directory) as node:
        with pytest.raises(PausedError):  # a mere restart ends no pause
            await node.call(CentShop.add, 100)
    async with Node(EuroShop, data_dir=directory, call_timeout=TIMEOUT_SECONDS) as node:
        await node.read()
        server = Server(node.id, node.address)
    (backup,) = directory.glob("migrations/*.tar.gz")
    log = MemoryStore()
    snapshots = MemorySnapshotStore()
    restore_backup(io.BytesIO(backup.read_bytes()), log, snapshots, server)
    return Node(
        machine, id=server.id, log_store=log, snapshot_store=snapshots, call_timeout=TIMEOUT_SECONDS
    )


@pytest.mark.wide
async def test_the_first_command_of_the_earlier_release_is_applied(tmp_path):
    async with await restore_paused(tmp_path, CentShop) as node:
        assert await node.call(CentShop.add, 100) == 2
        assert await node.call(CentShop.total) == 550
        assert not cluster_state_of(node).is_draining()


@pytest.mark.wide
async def test_the_new_release_converts_the_backup_before_it_reads(tmp_path):
    async with await restore_paused(tmp_path, EuroShop) as node:
        assert await node.call(EuroShop.total) == Decimal("4.50")


@pytest.mark.wide
async def test_a_release_that_cannot_convert_the_backup_stays_paused(tmp_path):
    class Failing(CentShop):
        version = 2

        @migration(version=2)
        def fail(self) -> None:
            raise ValueError

    async with await restore_paused(tmp_path, Failing) as node:
        with pytest.raises(PausedError):  # it would show the state without its migration
            await node.read()
