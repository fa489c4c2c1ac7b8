"""The data directories, snapshots and backups of a release open whole with today's code."""

import shutil

import pytest

from harness.releases.billing import BillingCluster
from harness.releases.clusters import KeyValueCluster, TypedCluster
from harness.releases.library import (
    FIRST_WITH_CONVERTERS,
    FIRST_WITH_MARKS,
    FIRST_WITH_PAUSES,
    LAST_WITH_FORMAT_1,
    build,
    name_of,
    releases_since,
)
from harness.waiting import wait_until

pytestmark = [pytest.mark.slow, pytest.mark.process]

# A backup is a snapshot without a log, too.
KEPT_AS = ["log", "snapshot and log", "backup", pytest.param("snapshot", marks=pytest.mark.soak)]


def fill(cluster, kept_as):
    """Writes with the release, and returns the state."""
    (member,) = cluster.members
    cluster.write(20)  # enough objects of one class for any format to write them together
    if kept_as == "snapshot and log":
        cluster.snapshot(member)
    cluster.write(5)
    state = cluster.check_copies()
    if kept_as == "snapshot":
        cluster.snapshot(member)
    return state


def open_with(today, release, cluster, kept_as):
    """Ends the process of the release, and starts today's code on what it has left."""
    (member,) = cluster.members
    backup = cluster.directory / "backup.tar.gz"
    if kept_as == "backup":
        cluster.command_line(release, member, "backup", backup)
    cluster.kill(member)
    snapshots = cluster.data_dir(member) / "snapshots"
    assert any(snapshots.glob("*")) == (kept_as != "log")
    if kept_as == "backup":
        shutil.rmtree(cluster.data_dir(member))
        cluster.command_line(today, member, "restore", backup)
    cluster.start(today)


def go_on(today, cluster):
    """Writes more, and restarts: first with the new entries in the log, then without."""
    (member,) = cluster.members
    cluster.write(5)
    cluster.wait_for_upgrade()
    for takes_snapshot in (False, True):
        cluster.write(5)
        state = cluster.check_copies()
        if takes_snapshot:
            cluster.snapshot(member)
        cluster.kill(member)  # a clean stop would take a snapshot
        cluster.start(today)
        assert cluster.check_copies() == state


@pytest.mark.parametrize("kept_as", KEPT_AS)
def test_the_keys_of_a_release_open_whole(release, today, kept_as, tmp_path):
    with KeyValueCluster(tmp_path, 1) as cluster:
        cluster.start(release)
        state = fill(cluster, kept_as)
        open_with(today, release, cluster, kept_as)
        assert cluster.check_copies() == state
        go_on(today, cluster)


@pytest.mark.parametrize("kept_as", KEPT_AS)
def test_the_values_locks_and_jobs_of_a_release_open_whole(release, today, kept_as, tmp_path):
    with TypedCluster(tmp_path, 1) as cluster:
        (member,) = cluster.members
        cluster.start(release)
        lock, *_ = wait_until(lambda: cluster.ask(member, "jobs")["imports"], "the job has run")
        cluster.ask(member, "fence", name=lock, ttl=30)  # the job has ended when its lock is free
        wait_until(lambda: cluster.ask(member, "jobs")["ticks"], "the scheduled job has run")
        jobs = cluster.ask(member, "jobs")
        fence = cluster.ask(member, "hold", name="held")
        has_cache = release.name != name_of(LAST_WITH_FORMAT_1)
        if has_cache:
            release.run(cluster.environment(release, member), "cache_client", "0")
        state = fill(cluster, kept_as)

        open_with(today, release, cluster, kept_as)
        assert cluster.check_copies() == state
        opened = cluster.ask(member, "jobs")
        go_on(today, cluster)

        if has_cache:
            today.run(cluster.environment(today, member), "cache_client", "1")
        assert not cluster.ask(member, "is_free", name="held")
        assert cluster.ask(member, "is_free", name="other")
        assert cluster.ask(member, "fence", name="till") > fence
        wait_until(lambda: cluster.ask(member, "jobs") != opened, "a job runs again")
        imports, ticks = cluster.ask(member, "jobs").values()
        assert imports == jobs["imports"]
        assert ticks[: len(jobs["ticks"])] == jobs["ticks"]
        assert len(ticks) == len(set(ticks))


@pytest.mark.parametrize("kept_as", KEPT_AS)
@pytest.mark.parametrize("commit", releases_since(FIRST_WITH_MARKS), ids=name_of)
def test_a_migrated_state_opens_whole_and_its_waiting_tasks_run(commit, today, kept_as, tmp_path):
    release = build(commit)
    with BillingCluster(tmp_path, 1) as cluster:
        (member,) = cluster.members
        cluster.bill_and_migrate(release)
        state = fill(cluster, kept_as)
        cluster.enable_sender()
        if kept_as == "log":  # without the snapshots, today's code replays the migration
            cluster.kill(member)
            shutil.rmtree(cluster.data_dir(member) / "snapshots")

        open_with(today, release, cluster, kept_as)
        cluster.wait_for_upgrade()
        cluster.check_invoices()
        assert cluster.check_copies() == state | {"sent": state["invoices"]}


@pytest.mark.parametrize("kept_as", KEPT_AS)
@pytest.mark.parametrize("commit", releases_since(FIRST_WITH_CONVERTERS), ids=name_of)
def test_a_converted_state_opens_whole_and_remembers_its_calls(commit, today, kept_as, tmp_path):
    release = build(commit)
    with TypedCluster(tmp_path, 1, "hotel_server") as hotel:
        (member,) = hotel.members
        hotel.start(release)
        assert hotel.ask(member, "book_once", key="in cents")
        hotel.edit({"HAS_CONVERTERS = False": "HAS_CONVERTERS = True"})
        hotel.start(release)
        hotel.command_line(release, member, "release", "wait")
        if kept_as == "snapshot and log":
            hotel.snapshot(member)
        assert hotel.ask(member, "book_once", key="in euros")
        if kept_as == "snapshot":
            hotel.snapshot(member)
        if kept_as == "log":  # without the snapshots, today's code replays the conversion
            hotel.kill(member)
            shutil.rmtree(hotel.data_dir(member) / "snapshots")

        open_with(today, release, hotel, kept_as)
        hotel.wait_for_upgrade()
        # A booking that ran again would be paid again. 1250 cents are 12.5 euros.
        assert hotel.ask(member, "book_once", key="in euros")
        assert hotel.ask(member, "book_once", key="today")
        assert hotel.ask(member, "summary") == {
            "keys": ["in cents", "in euros", "today"],
            "kinds": ["Lee, Ann: 12.5"],
            "paid": 3 * 12.5,
        }


# A pause ends with a snapshot, so there is no case with only a log.
@pytest.mark.parametrize("kept_as", ["snapshot", "backup"])
@pytest.mark.parametrize("commit", releases_since(FIRST_WITH_PAUSES), ids=name_of)
def test_a_paused_release_becomes_active_and_converts_the_task_of_a_view(
    commit, today, kept_as, tmp_path
):
    release = build(commit)
    with TypedCluster(tmp_path, 1, "rentals") as rentals:
        (member,) = rentals.members
        rentals.start(release)
        rentals.ask(member, "rent", customer="Ann", price="450", deposit="1999")
        rentals.command_line(release, member, "release", "pause")
        assert rentals.request("GET", "/servers", member).json()["paused_since"]
        assert rentals.ask(member, "summary") == {"prices": ["450"], "bills": []}

        rentals.edit({"HAS_EUROS = False": "HAS_EUROS = True"})
        open_with(today, release, rentals, kept_as)
        assert "Active: release 2 (" in rentals.command_line(today, member, "release", "wait")
        rentals.ask(member, "rent", customer="Bob", price="7", deposit="0.25")

        wait_until(lambda: len(rentals.ask(member, "summary")["bills"]) == 2, "both bills")
        # 450 and 1999 cents are converted once. Bob's amounts were in euros already.
        assert rentals.ask(member, "summary") == {
            "prices": ["Decimal('4.5')", "Decimal('7')"],
            "bills": [
                "Ann: Decimal('4.5') and Decimal('19.99')",
                "Bob: Decimal('7') and Decimal('0.25')",
            ],
        }
