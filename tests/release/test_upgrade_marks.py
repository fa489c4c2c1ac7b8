"""Marks wait until every member has a raft-http that knows them, and outlast later upgrades."""

import pytest

from harness.releases.billing import BillingCluster
from harness.releases.clusters import DIFFERS, TypedCluster
from harness.releases.library import (
    FIRST_WITH_MARKS,
    FIRST_WITH_QUEUES,
    FIRST_WITH_REVOCATIONS,
    build,
    name_of,
    releases_since,
)
from harness.waiting import wait_until

pytestmark = [pytest.mark.wide, pytest.mark.process, pytest.mark.timeout(600)]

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


@pytest.mark.parametrize("commit", [FIRST_WITH_QUEUES, FIRST_WITH_REVOCATIONS], ids=name_of)
def test_one_deployment_brings_the_library_and_a_migration(commit, today, tmp_path):
    with TypedCluster(tmp_path, module="post_office") as office:
        first, second, last = office.members
        office.start(build(commit))
        with office.writing() as more_writes:
            more_writes()
            office.edit(MARKED)
            for member in (first, second):
                office.start(today, member)
                more_writes()
            office.lead(first)

            def detail():
                return office.request("GET", "/servers", first).json()["detail"]

            wait_until(lambda: "n3 runs a raft-http before 0.9" in detail(), "the cause is shown")
            assert office.read(first)["stamps"] == 0
            office.start(today, last)
            wait_until(lambda: office.read(last)["stamps"] == 7, "the migration")
            more_writes()
            office.wait_for_comparison()
        assert office.check_copies()["stamps"] == 7
        assert office.log_lines(DIFFERS) == []


@pytest.mark.parametrize("commit", releases_since(FIRST_WITH_MARKS), ids=name_of)
def test_a_task_from_before_a_migration_waits_through_a_rolling_upgrade(commit, today, tmp_path):
    with BillingCluster(tmp_path) as cluster:
        first, second, last = cluster.members
        cluster.bill_and_migrate(build(commit))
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


def test_release_wait_follows_an_upgrade_from_the_first_release_with_marks(today, tmp_path):
    with TypedCluster(tmp_path, module="post_office") as office:
        first, second, last = office.members
        office.start(build(FIRST_WITH_MARKS))

        def wait():
            return office.command_line(today, last, "release", "wait")

        assert "with raft-http 0.9" in wait()
        office.edit(MARKED)
        for member in (first, second, last):
            office.start(today, member)
        assert "Active: release 2 (" in wait()
        assert office.read(first)["stamps"] == 7
