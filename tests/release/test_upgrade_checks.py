"""Members of release 0.3 and of today's code agree, until the last upgrade ends the way back."""

import pytest

from harness.releases.clusters import TypedCluster
from harness.releases.library import LAST_WITH_FORMAT_2, build

pytestmark = [pytest.mark.wide, pytest.mark.process]


def test_status_tells_the_releases_apart_until_nobody_can_go_back(today, tmp_path):
    release = build(LAST_WITH_FORMAT_2)
    number = today.run(today.environment(tmp_path), "rafthttp", "--version").split()[1]
    with TypedCluster(tmp_path, 2, "theatre") as cluster:
        new, old = cluster.members
        cluster.start(release)
        cluster.write(3)
        cluster.start(today, new)
        for leader in (old, new):
            cluster.lead(leader)
            cluster.check_none_is_reported()
            status = cluster.command_line(today, leader, "status", "--timeout=60").splitlines()
            rows = {row.split()[0]: row for row in status[1:] if row}
            assert f"  {number}  " in rows["n1"]
            assert "  0.3 or earlier  " in rows["n2"]
        assert cluster.formats() == {2}

        cluster.start(today, old)
        cluster.wait_for_upgrade()
        cluster.write(1)  # else 0.3 has all entries, and may be ready just before it stops
        cluster.check_refusal(release, old)
        cluster.start(today, old)
        cluster.write(3)
        cluster.check_copies()
