"""A cluster that the previous release holds below its own version needs a stop of all members."""

import shutil

import pytest

from harness.releases.clusters import TypedCluster
from rafthttp.state.builtin.versions import OLDEST_SERVED

pytestmark = pytest.mark.wide

STEPS = "take a backup, stop all members, upgrade the members and clients, and start them"

WITH_EARLIER_RULES = f"""
from rafthttp.features.cluster_state import ClusterState

ClusterState.version = {OLDEST_SERVED - 1}
node = Node(Shop,"""

WITH_NEW_COMMAND = """def added(self) -> None: ...

    @command
    def record_import("""


def test_one_member_is_refused_and_a_majority_upgrades_after_a_stop(release, today, tmp_path):
    with TypedCluster(tmp_path) as cluster:
        first, second, third = cluster.members
        cluster.edit({"node = Node(Shop,": WITH_EARLIER_RULES})
        cluster.start(release)
        cluster.write(3)
        cluster.command_line(release, first, "release", "hold")
        cluster.edit({})
        for member in cluster.members:
            cluster.start(release, member)

        with cluster.writing() as more_writes:
            cluster.check_refusal(today, third, STEPS)
            more_writes()
            cluster.start(release, third)
            more_writes()
        assert not cluster.is_upgraded()

        for member in cluster.members:
            cluster.kill(member)
        cluster.start(today, first, second)  # the hold is still there, and the third is dead
        cluster.wait_for_upgrade()
        cluster.write(3)
        cluster.start(today, third)
        cluster.check_none_is_reported()
        cluster.check_copies()


def test_an_empty_member_joins_while_only_the_applications_release_is_pending(
    release, today, tmp_path
):
    with TypedCluster(tmp_path) as cluster:
        first, second, third = cluster.members
        cluster.start(release)
        cluster.write(3)
        cluster.kill(third)
        shutil.rmtree(cluster.data_dir(third))
        cluster.edit({"def record_import(": WITH_NEW_COMMAND})
        for member in (first, second):
            cluster.start(release, member)
        assert cluster.request("GET", "/servers", first).text.count('"is_waiting":true') == 2
        cluster.start(today, third)
        cluster.write(3)
        assert not cluster.log_lines(STEPS)
