"""Today's `rafthttp dump` reads the backups of every release."""

import pytest

from harness.archives.folder import TODAY, open_archive
from harness.archives.packing import find_archives
from harness.processes import preloads
from harness.state.dumps import parse_strictly

pytestmark = pytest.mark.slow


def dump(archive, directory):
    _, expected = open_archive(archive, directory)
    words = ("rafthttp", "dump", directory / "backup.tar.gz", "--raw")
    output = TODAY.run(TODAY.environment(directory), *words, preloaded=preloads.NODE)
    return parse_strictly(output), expected["read"]


@pytest.mark.parametrize("archive", find_archives("*/shop"))
def test_the_state_of_a_release_is_dumped(archive, tmp_path):
    found, expected = dump(archive, tmp_path)
    count = expected["state"]["count"]
    assert found["count"] == count
    assert list(found["orders"]) == [str(number) for number in range(count)]
    assert [one["serial"] for one in found["receipts"].values()] == list(range(1, count + 1))
    assert found["sold"].keys() == {"s", "l"}


@pytest.mark.parametrize("archive", find_archives("*/service"))
def test_the_keys_of_a_release_are_dumped(archive, tmp_path):
    found, expected = dump(archive, tmp_path)
    assert {key for key in found["values"] if not key.endswith("expired")} == expected[
        "keys"
    ].keys()
