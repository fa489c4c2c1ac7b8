"""Beside members of release 0.6, no removal puts a withheld copy back in use."""

import pytest

from harness.releases.clusters import TypedCluster
from harness.releases.library import FIRST_WITH_QUEUES, build
from harness.waiting import wait_until

pytestmark = [pytest.mark.slow, pytest.mark.process, pytest.mark.timeout(600)]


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
            for words in (["leave", "--url", old], ["remove", "n2"]):
                with pytest.raises(AssertionError, match=r"the copy of n3 differs.*--force"):
                    cluster.command_line(today, leader, *words, "--timeout=60")
        cluster.command_line(today, old, "remove", "n2", "--force", "--timeout=60")
        assert not cluster.log_lines("n1 answers no reads")
        try:
            cluster.command_line(today, old, "remove", "n1", "--force", "--timeout=60")
        except AssertionError as failure:
            # A leader of 0.6 that compares the copies during its own removal takes n3 for the
            # majority. It then withholds its copy, and cannot confirm the removal.
            is_unknown = "The change may still be made" in str(failure)
            if not (is_unknown and cluster.log_lines("n1 answers no reads")):
                raise
        cluster.lead(wrong)
        cluster.wait_for_comparison()
        with pytest.raises(AssertionError, match=r"--from\s+n3`\s+accepts"):
            cluster.command_line(today, wrong, "status", "--timeout=60")
        cluster.repair(wrong, wrong)
        assert cluster.read(wrong)["count"] == 3
