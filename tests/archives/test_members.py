"""What the members of each release have stored opens whole with today's code, and goes on.

The class of each archive is unchanged, except where today's rules refuse its pending marks.
"""

import re
import sqlite3
from contextlib import closing
from shutil import copytree

import pytest

from harness.archives.folder import open_archive
from harness.archives.packing import find_archives

pytestmark = pytest.mark.slow

WITH_REFUSED_MARKS = find_archives(
    "*/crash_then_new_class",
    "*/back_and_bare_pending",
    "0.9/pending_under_a_hold",
    "0.1[0-2]/pending_under_a_hold",
    "0.1[12]/paused",
)


def find_accepted(*patterns):
    return [archive for archive in find_archives(*patterns) if archive not in WITH_REFUSED_MARKS]


WITH_BACKUPS = find_accepted(
    "*/shop",
    "*/held_since_*",
    "*/standalone",
    "*/service",
    "*/on_disk",
    "*/migrated",
    "*/active_with_tasks_from_before",
    "*/back_and_bare_active",
    "*/paused",
    "*/subclass*",
    "*/forms",
)
WITHOUT_BACKUPS = find_accepted(
    "*/three_members", "*/pending_under_a_hold", "*/activation_in_the_log", "*/fares_*"
)

WITH_EARLIER_DEFAULT = "Annotated[Decimal, Was(int, convert=to_euros, default=50{})]"
EDITS = {
    "prices with a migration": {
        "Order.fax has a bare Removed: write Removed(dropped=True)": (
            "fax: Annotated[str, Removed]",
            "fax: Annotated[str, Removed(dropped=True)]",
        ),
    },
    "prices": {
        "Order.price has back=, but every conversion needs a pause: delete back=": (
            ", back=to_cents",
            "",
        ),
        "Order.name has back=, but every conversion needs a pause: delete back=": (
            ', back="{} {}".format',
            "",
        ),
        "give this part a mark with default=50 in place of back=": (
            "fee: Price",
            "fee: " + WITH_EARLIER_DEFAULT.format(""),
        ),
    },
    "guests": {
        "Guest.fax has a bare Removed: write Removed(dropped=True)": (
            "fax: Annotated[str, Removed]",
            "fax: Annotated[str, Removed(dropped=True)]",
        ),
        'Guest.phone has a bare Removed: write Removed(dropped=True), or Removed(into="NEW': (
            "phone: Annotated[str, Removed]",
            'phone: Annotated[str, Removed(into="contact")]',
        ),
        "Guest.price has back=, but every conversion needs a pause: delete back=": (
            ", back=to_cents",
            "",
        ),
        "is converted beside the migration move_phones(): give its mark version=2": (
            "convert=to_euros",
            "convert=to_euros, version=2",
        ),
        "give this part a mark with default=50 in place of back=": (
            "tip: Price",
            "tip: " + WITH_EARLIER_DEFAULT.format(", version=2"),
        ),
    },
}
"""By class, what its refusal says, and the text that a user then replaces."""


def read_stored(data, scratch):
    """Return the log, the snapshots and the hold. A start changes only its lock and a counter."""
    files = [
        path for path in (*data.glob("snapshots/**/*"), *data.glob("*.hold")) if path.is_file()
    ]
    with closing(sqlite3.connect(copytree(data, scratch) / "raft.db")) as database:
        rows = [row for row in database.iterdump() if not row.startswith('INSERT INTO "state"')]
    assert any(row.startswith("INSERT") for row in rows), "the log has entries"
    return {path: path.read_bytes() for path in files}, rows


def follow_refusal(folder):
    """Check that the start is refused, and make the edits that its message gives."""
    has_migration = folder.application == "prices" and "converters" not in folder.parts
    edits = EDITS["prices with a migration" if has_migration else folder.application]
    refusal = folder.read_refusal()
    assert [advice for advice in edits if advice not in refusal] == []
    folder.edit(folder.application, dict(edits.values()))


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
@pytest.mark.parametrize("archive", WITH_REFUSED_MARKS)
def test_refused_marks_leave_the_data_as_they_are_and_the_edit_opens_them(archive, tmp_path):
    folder, expected = open_archive(archive, tmp_path / "archive")
    before = read_stored(folder.path / "data", tmp_path / "before")
    follow_refusal(folder)
    assert read_stored(folder.path / "data", tmp_path / "after") == before
    *_, opened, additions = folder.run(f"{expected['reading']},add")
    assert opened == expected["read"]
    assert additions == 1
    assert check_goes_on(folder, expected | {"reading": "read"}) == 2


@pytest.mark.wide
@pytest.mark.parametrize("archive", find_archives("0.1[12]/paused"))
def test_the_backup_of_a_pause_opens_whole_with_the_edit(archive, tmp_path):
    folder, expected = open_archive(archive, tmp_path)
    folder.remove_data()
    follow_refusal(folder)
    assert check_goes_on(folder, expected) == 1


UNREAD_EDITS = [
    (
        r"has a mark in the recursive alias Budget, .* delete the mark, .* as migrated=",
        {
            "Annotated[Decimal, Was(int, convert=to_euros, version=2)]": "Decimal",
            "Office(StateMachine)": "Office(StateMachine, migrated=2)",
        },
    ),
    (
        r"has a mark in the NewType Fee, .* delete the mark",
        {"Annotated[int, Was(int, convert=abs, version=2)]": "int"},
    ),
    (r"the field notes of Office names 'Note', .* write Any in its", {'list["Note"]': "list[Any]"}),
    (r"has <built-in function any>, .* Write Any in its", {"dict[str, any]": "dict[str, Any]"}),
]
"""What each refusal of annotations that 0.13 has not read says, and the edit that follows it."""


@pytest.mark.wide
@pytest.mark.parametrize("has_data", [True, False])
def test_the_edits_for_refused_annotations_open_each_value_as_it_was_stored(has_data, tmp_path):
    folder, expected = open_archive("0.13/unread", tmp_path)
    if not has_data:
        folder.remove_data()
    edits = {"import Annotated,": "import Annotated, Any,"}
    refusal = folder.read_refusal()
    for advice, edit in UNREAD_EDITS:
        assert re.search(advice, refusal)
        edits |= edit
    folder.edit("unread", edits)
    assert check_goes_on(folder, expected) == 1


@pytest.mark.wide
@pytest.mark.parametrize("archive", WITH_BACKUPS)
def test_the_backup_opens_whole(archive, tmp_path):
    folder, expected = open_archive(archive, tmp_path)
    folder.remove_data()
    assert check_goes_on(folder, expected) == 1


@pytest.mark.wide
@pytest.mark.parametrize(
    "archive",
    find_archives("*/shop", "*/held_since_*", "*/migrated", "*/back_and_bare_active", "*/forms"),
)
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
