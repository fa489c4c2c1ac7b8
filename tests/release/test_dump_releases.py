"""Today's `rafthttp dump` reads the backups of every release."""

import pytest

from harness.releases.clusters import KeyValueCluster, TypedCluster
from harness.state.dumps import parse_strictly

pytestmark = [pytest.mark.slow, pytest.mark.process]

WRITES = 20  # enough objects of one class for columns


def dump_of(cluster, release, today):
    (member,) = cluster.members
    backup = cluster.directory / "backup.tar.gz"
    cluster.start(release)
    cluster.write(WRITES)
    cluster.command_line(release, member, "backup", backup)
    return parse_strictly(cluster.command_line(today, member, "dump", backup, "--raw"))


def test_the_state_of_a_release_is_dumped(release, today, tmp_path):
    with TypedCluster(tmp_path, 1) as cluster:
        found = dump_of(cluster, release, today)
        fetched = cluster.command_line(today, cluster.members[0], "dump", "--raw")
    assert found["count"] == WRITES
    assert list(found["orders"]) == [str(number) for number in range(WRITES)]
    assert [one["serial"] for one in found["receipts"].values()] == list(range(1, WRITES + 1))
    assert found["sold"].keys() <= {"s", "l"}
    assert parse_strictly(fetched)["orders"] == found["orders"]


def test_the_keys_of_a_release_are_dumped(release, today, tmp_path):
    with KeyValueCluster(tmp_path, 1) as cluster:
        found = dump_of(cluster, release, today)
        stored = cluster.read(cluster.members[0])
    assert stored
    assert found["values"].keys() == stored.keys()
