"""Members go from the previous release on its oldest Python to today's code, and back."""

import pytest

from harness.processes.program import Program
from harness.releases.clusters import TypedCluster
from harness.releases.library import PREVIOUS_OLDEST_PYTHON, build_on_oldest_python

pytestmark = [pytest.mark.wide, pytest.mark.timeout(900)]


def test_members_change_their_python_under_writes_and_go_back_under_a_hold(today, tmp_path_factory):
    release = build_on_oldest_python(tmp_path_factory.mktemp("python"), "pydantic")
    version = Program.check_output([release.python, "--version"], text=True)
    assert version.startswith(f"Python {PREVIOUS_OLDEST_PYTHON}.")

    with TypedCluster(tmp_path_factory.mktemp("cluster")) as cluster:
        first, second, third = cluster.members
        cluster.start(release)
        cluster.write(3)
        cluster.command_line(release, first, "release", "hold")
        with cluster.writing() as more_writes:

            def roll_to(library):
                """One member opens a snapshot, one replays its log, and one needs the leader's."""
                cluster.start(library, first)
                more_writes()
                cluster.lead(first)
                cluster.wait_for_comparison()  # of copies on both Pythons

                cluster.kill(second)
                cluster.start(library, second)
                more_writes()

                cluster.kill(third)
                more_writes()
                cluster.snapshot(first)
                cluster.snapshot(second)
                cluster.start(library, third)
                assert "Receiving the snapshot" in cluster.servers[third].output()
                more_writes()

            roll_to(today)
            roll_to(release)
            roll_to(today)
            assert not cluster.is_upgraded()
            cluster.command_line(today, first, "release", "activate")
            cluster.wait_for_upgrade()
            more_writes()
        cluster.check_none_is_reported()
        cluster.check_copies()
