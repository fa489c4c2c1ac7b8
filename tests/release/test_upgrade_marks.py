"""Marks and migrations outlast a rolling upgrade of raft-http."""

import pytest

from harness.releases.billing import BillingCluster
from harness.releases.clusters import TypedCluster

pytestmark = [pytest.mark.wide, pytest.mark.timeout(600)]

MARKED = {
    "class PostOffice(": "import typing, rafthttp\nclass PostOffice(",
    "list[Letter]\n": (
        "list[Letter]\n"
        "    stamps: int\n"
        "    version = 2\n"
        "    @rafthttp.migration(version=2)\n"
        "    def count_stamps(self):\n"
        "        self.stamps = 7\n"
    ),
}


def test_a_task_from_before_a_migration_waits_through_a_rolling_upgrade(release, today, tmp_path):
    with BillingCluster(tmp_path) as cluster:
        first, second, last = cluster.members
        cluster.bill_and_migrate(release)
        with cluster.writing() as more_writes:
            cluster.kill(first)  # a clean stop would leave it no entries to replay
            cluster.start(today, first)
            for leader in (last, first):
                cluster.lead(leader)
                more_writes()
                cluster.wait_for_comparison()
            for member in (second, last):
                cluster.start(today, member)
                more_writes()
            cluster.wait_for_upgrade()
        cluster.enable_sender()
        cluster.start(today, last)
        cluster.check_invoices()
        cluster.check_none_is_reported()
        cluster.check_copies()


def test_release_wait_follows_one_deployment_of_the_library_and_a_migration(
    release, today, tmp_path
):
    with TypedCluster(tmp_path, module="post_office") as office:
        first, second, last = office.members
        office.start(release)

        def wait():
            return office.command_line(today, last, "release", "wait")

        assert f"with raft-http {release.name}" in wait()
        office.command_line(release, last, "release", "pause", "--drain")
        office.edit(MARKED)
        for member in (first, second, last):
            office.start(today, member)
        assert "Active: release 2 (" in wait()
        assert office.read(first)["stamps"] == 7
