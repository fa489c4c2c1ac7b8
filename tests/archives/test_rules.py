"""The log of each release replays by its rules, and the activation of today's loses nothing."""

import pytest

from harness.archives.folder import open_archive
from harness.archives.packing import find_archives

pytestmark = pytest.mark.wide


@pytest.mark.parametrize(
    "archive",
    find_archives("*/full_stores", "*/traffic", "*/shapes", "*/forms_log", "0.13/inner_keys_*"),
)
def test_a_replay_has_the_checksums_and_contents_of_the_release(archive, tmp_path):
    folder, expected = open_archive(archive, tmp_path)
    replayed, activated = folder.run("read,finish")
    assert replayed == expected["read"]
    assert activated == expected["finish"]


def test_equal_tasks_that_0_6_has_stored_with_other_bytes_agree_after_the_upgrade(tmp_path):
    folder, expected = open_archive("0.6/carts", tmp_path)
    assert expected["read"] == "differ"
    assert folder.run("read") == ["agree"]
