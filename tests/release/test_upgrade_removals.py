"""Beside members of release 0.6, no removal puts a withheld copy back in use."""

import pytest

from harness.releases.clusters import TypedCluster
from harness.releases.library import FIRST_WITH_QUEUES, build
from harness.waiting import wait_until

pytestmark = [pytest.mark.wide, pytest.mark.process, pytest.mark.timeout(600)]


def wait_until_overview_names(cluster, leader, asked):
    """The command judges by an overview, which a member reuses for half a second."""
    wait_until(
        lambda: cluster.request("GET", "/servers", asked).json()["leader"] == cluster.id(leader),
        "the overview names the leader",
    )


def test_a_removal_is_refused_under_a_leader_of_either_release(today, tmp_path):
    with TypedCluster(tmp_path, 3, "post_office") as cluster:
        old, new, wrong = cluster.members
        cluster.start(build(FIRST_WITH_QUEUES))
        cluster.write()
        cluster.start(today, new)
        cluster.snapshot(wrong)
        cluster.edit({"self.count += 1": "self.count += 2"})
        cluster.start(today, wrong)
        cluster.lead(old)
        cluster.write()
        wait_until(lambda: cluster.log_lines("n3 answers no reads"), "the copy is withheld")

        for leader in (new, old):
            cluster.lead(leader)
            wait_until_overview_names(cluster, leader, asked=old)
            for words in (["leave", "--url", old], ["remove", "n2"]):
                with pytest.raises(AssertionError, match=r"the copy of n3 differs.*--force"):
                    cluster.command_line(today, leader, *words, "--timeout=60")
        cluster.command_line(today, old, "remove", "n2", "--force", "--timeout=60")
        try:
            cluster.command_line(today, old, "remove", "n1", "--force", "--timeout=60")
        except AssertionError as failure:
            # A leader of 0.6 may not confirm its own removal, so the list of members must show it.
            if "The change may still be made" not in str(failure):
                raise
        cluster.lead(wrong)
        cluster.wait_for_comparison()
        servers = cluster.request("GET", "/servers", wrong).json()["servers"]
        assert [server["id"] for server in servers] == ["n3"]
        with pytest.raises(AssertionError, match=r"--from\s+n3`\s+accepts"):
            cluster.command_line(today, wrong, "status", "--timeout=60")
        cluster.repair(wrong, wrong)
        assert cluster.read(wrong)["count"] == 3
