"""What the members of each release have stored opens whole with today's code, and goes on."""

import pytest

from harness.archives.folder import open_archive
from harness.archives.packing import find_archives

pytestmark = [pytest.mark.slow, pytest.mark.process]

WITH_BACKUPS = find_archives(
    "*/shop",
    "*/held_since_*",
    "*/standalone",
    "*/service",
    "*/on_disk",
    "*/migrated",
    "*/active_with_tasks_from_before",
    "*/paused",
    "*/subclass*",
)
WITHOUT_BACKUPS = find_archives(
    "*/three_members", "*/crash_then_new_class", "*/pending_under_a_hold", "*/activation_in_the_log"
)


def check_goes_on(folder, expected):
    """Read all, write, take a snapshot, restart, read again, and let all that waits run."""
    *_, opened, first, _, restarted, second, finished = folder.run(
        f"{expected['reading']},add,snapshot", "read,add", "finish"
    )
    assert opened == expected["read"]
    assert restarted == expected["read"]
    assert second == first + 1
    assert finished == expected["finish"]
    assert "differs from" not in folder.log
    return first


@pytest.mark.parametrize("archive", find_archives("*/shop"))
def test_the_main_archive_of_a_release_has_every_value(archive, tmp_path):
    folder, expected = open_archive(archive, tmp_path)
    assert folder.run("read") == [expected["read"]]


@pytest.mark.wide
@pytest.mark.parametrize("archive", WITH_BACKUPS + WITHOUT_BACKUPS)
def test_the_data_open_whole_and_outlast_a_crash_after_the_upgrade(archive, tmp_path):
    folder, expected = open_archive(archive, tmp_path)
    *_, opened, additions = folder.run(f"{expected['reading']},add")
    assert opened == expected["read"]
    assert additions == 1
    assert check_goes_on(folder, expected | {"reading": "read"}) == 2


@pytest.mark.wide
@pytest.mark.parametrize("archive", WITH_BACKUPS)
def test_the_backup_opens_whole(archive, tmp_path):
    folder, expected = open_archive(archive, tmp_path)
    folder.remove_data()
    assert check_goes_on(folder, expected) == 1


@pytest.mark.wide
@pytest.mark.parametrize("archive", find_archives("*/shop", "*/held_since_*", "*/migrated"))
def test_the_whole_log_replays_to_the_same_values(archive, tmp_path):
    folder, expected = open_archive(archive, tmp_path)
    folder.remove_snapshots()
    assert folder.run("read") == [expected["read"]]


@pytest.mark.wide
@pytest.mark.parametrize("archive", find_archives("*/three_members"))
def test_two_members_open_the_data_and_the_third_returns_later(archive, tmp_path):
    folder, expected = open_archive(archive, tmp_path)
    of_two, first, _, of_three, second = folder.run("read,add,start_third,read,add")
    assert of_two == expected["read"]
    assert of_three == expected["read"]
    assert [first, second] == [1, 2]


@pytest.mark.wide
@pytest.mark.parametrize("archive", find_archives("*/on_disk"))
def test_a_database_gets_the_snapshot_only_if_it_is_lost(archive, tmp_path):
    folder, expected = open_archive(archive, tmp_path)
    assert folder.run("read,has_restored") == [expected["read"], False]
    for file in tmp_path.glob("data/ledger.sqlite*"):
        file.unlink()
    assert folder.run("read,has_restored") == [expected["read"], True]


@pytest.mark.wide
@pytest.mark.parametrize("archive", find_archives("0.12/shop"))
def test_keys_expire_unless_the_clock_is_set_to_the_recording(archive, tmp_path):
    """The recordings are dated back by more than a year, so the other tests cannot age."""
    folder, expected = open_archive(archive, tmp_path)
    assert folder.shift_ns < -365 * 86400 * 10**9
    folder.shift_ns = 0
    assert expected["read"]["cache"]["pages"]
    assert folder.run("read_cache")[0]["pages"] == {}
