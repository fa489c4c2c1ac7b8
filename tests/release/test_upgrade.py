"""Members of the previous release are upgraded one by one, under writes and with rollbacks."""

import pytest

from harness.releases.clusters import KeyValueCluster, TypedCluster

pytestmark = pytest.mark.wide


class RawCluster(TypedCluster):
    """Members that run `applications/raw_ledger.py`."""

    def __init__(self, directory):
        super().__init__(directory, module="raw_ledger")

    def wait_for_upgrade(self):
        """A raw `FSM` has no rules to activate."""

    def _check_writes(self, state):
        assert state == list(range(len(self.acknowledged)))
        assert self.acknowledged == [number + 1 for number in state]


@pytest.mark.parametrize("kind", [TypedCluster, KeyValueCluster, RawCluster])
def test_a_rolling_upgrade_with_rollbacks_loses_nothing(release, today, kind, tmp_path):
    with kind(tmp_path) as cluster:
        first, second, third = cluster.members
        cluster.start(release)
        cluster.write()
        with cluster.writing() as more_writes:

            def lead(member):
                cluster.lead(member)
                more_writes()

            def start_behind(library, member):
                """The member needs a snapshot, because the others have shortened their logs."""
                cluster.kill(member)
                more_writes()
                for other in set(cluster.members) - {member}:
                    cluster.snapshot(other)
                cluster.start(library, member)
                assert "Receiving the snapshot" in cluster.servers[member].output()

            lead(third)
            start_behind(today, first)  # a new follower gets the snapshot of an old leader
            lead(first)  # a new leader of old followers
            cluster.snapshot(first)
            more_writes()
            cluster.start(release, first)  # back, on a snapshot and a log of today's code
            lead(first)

            cluster.start(today, first)
            cluster.start(today, second)
            lead(second)
            start_behind(release, third)  # an old follower gets the snapshot of a new leader
            more_writes()
            cluster.wait_for_comparison()  # by a new leader, of an old copy, too
            cluster.kill(second)
            cluster.start(release, second)  # back, after a crash of the leader
            more_writes()

            cluster.start(today, second)
            lead(third)
            assert not cluster.is_upgraded()
            cluster.start(today, third)  # the last old member stops while it leads
            lead(third)
            cluster.wait_for_upgrade()
            more_writes()
        cluster.check_none_is_reported()
        cluster.check_copies()
