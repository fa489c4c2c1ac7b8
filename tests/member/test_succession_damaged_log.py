"""Whom a leader hands over to if it can send a follower neither an entry nor a snapshot."""

import random
from unittest.mock import Mock

import pytest

from harness.server_simulator.bad_links import LinkedHosts
from harness.server_simulator.runs import simulated
from rafthttp.raft.errors import CorruptLogError, SnapshotError

pytestmark = [pytest.mark.wide, pytest.mark.interpreted]


async def find_successor(hosts, preferred_id):
    leader, behind = hosts.all[:2]
    preferred = next(host for host in hosts.all if host.id == preferred_id)
    hosts.prefer(leader, preferred)
    await hosts.begin()
    await hosts.lead(preferred)
    behind.crash()
    for _ in range(3):
        await hosts.write(leader, 5)
    hosts.network.block({(preferred.host, behind.host), (behind.host, preferred.host)}, 0.0)
    behind.start()
    await hosts.wait(2)
    driver = leader.raft._driver
    driver.cache.reset(driver.core.last_index)
    leader.disk.store.get_records = Mock(side_effect=CorruptLogError("a wrong checksum"))
    driver.sender.unreadable.cover = Mock(side_effect=SnapshotError("no space"))
    await hosts.lead(leader)  # a new leader has not yet ranked the others
    return await hosts.until(
        lambda: hosts.leading() is not leader and hosts.leading(), "hands over"
    )


@pytest.mark.parametrize("preferred_id", ["c", "d"])
def test_the_successor_is_the_only_voter_that_does_not_lead_last(preferred_id):
    rng = random.Random(5)
    with simulated(rng, "a damaged leader") as loop:
        successor = loop.run(find_successor(LinkedHosts(loop, rng, 4), preferred_id))
    assert successor.id == preferred_id
