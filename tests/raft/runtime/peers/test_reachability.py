"""A leader warns of a follower that has lost entries which it had acknowledged, and of no other."""

from unittest.mock import Mock

import pytest

from harness.clocks.virtual_time import in_virtual_time
from harness.pages.markdown import assert_event_is_documented
from harness.raft.memory_cluster import MemoryCluster
from rafthttp.raft.core.replication import Progress
from rafthttp.raft.errors import RemoteError
from rafthttp.raft.runtime.peers.reachability import Reachability
from rafthttp.raft.types import LogWrite


@pytest.mark.parametrize("lost_count", [0, 1, 3])
@in_virtual_time
async def test_a_follower_that_returns_with_an_earlier_log_is_reported_once(lost_count, caplog):
    async with MemoryCluster() as cluster:
        leader = await cluster.leader()
        follower = next(name for name in cluster.ids if name != leader.id)
        for _ in range(5):
            await leader.apply(b"acknowledged")
        await cluster.converged()
        await cluster.stop(follower)
        last = leader.last_index
        first = last + 1 - lost_count
        if lost_count:
            cluster.stores[follower].write([LogWrite({}, truncate_from=first)])
        await leader.apply(b"missed")
        await cluster.start(follower)
        await cluster.converged()
    records = [record for record in caplog.records if "has lost entries" in record.message]
    for record in records:
        assert_event_is_documented(record)
    losses = [record.values for record in records]
    assert losses == ([{"peer": follower, "first": first, "last": last}] if lost_count else [])


@in_virtual_time
async def test_a_follower_that_is_removed_wiped_and_added_again_is_not_reported(caplog):
    async with MemoryCluster() as cluster:
        leader = await cluster.leader()
        follower = next(name for name in cluster.ids if name != leader.id)
        await leader.apply(b"acknowledged")
        await cluster.converged()
        await cluster.stop(follower)
        await leader.remove_server(follower)
        del cluster.stores[follower], cluster.snapshots[follower]
        await cluster.start(follower)
        await leader.add_voter(follower, cluster.address(follower))
        await cluster.converged()
        assert cluster.fsms[follower].data == [b"acknowledged"]
    assert "has lost entries" not in caplog.text


def acknowledged_up_to(last):
    progress = Progress("n2", last + 1, 1, 0)
    progress.accepted(last)
    return progress


@pytest.mark.parametrize(
    ("prev", "last_log"),
    [
        pytest.param(12, 10, id="a request overtakes one that is lost"),
        pytest.param(12, 3, id="the hint skips a term, below a later place"),
        pytest.param(10, 10, id="its disk is busy or full"),
        pytest.param(10, 40, id="it is in Go, and has compacted the place"),
        pytest.param(10, 0, id="it asks for a snapshot"),
    ],
)
def test_a_refusal_of_an_intact_follower_is_no_loss(prev, last_log):
    assert acknowledged_up_to(10).take_loss(prev, last_log) == 0
    assert acknowledged_up_to(10).take_loss(10, 9) == 10


def test_a_snapshot_that_is_acknowledged_before_its_entries_arrive_is_no_loss():
    progress = acknowledged_up_to(10)
    progress.snapshot_sent(20, 2)
    assert progress.take_loss(20, 10) == 0


async def test_a_failed_disk_is_forgotten_in_the_next_term():
    core = Mock(term=3)
    reachability = Reachability(core, Mock())
    reachability.vote_failed(Mock(id="n2"), RemoteError("[disk-failed] the disk has failed"))
    assert reachability.failed_disks() == ["n2"]
    core.term = 4  # only the next leader would hear of a repair
    assert reachability.failed_disks() == []
