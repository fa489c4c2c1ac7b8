"""Waiting tasks, Celery's results and the cache with local reads outlast an upgrade.

Members run `applications/post_office.py`. `applications/celery_client.py` checks Celery's work.
"""

import json
import re
import shutil

import pytest

from harness.processes import preloads
from harness.releases.clusters import TypedCluster
from harness.releases.library import (
    FIRST_WITH_QUEUES,
    build,
    name_of,
    releases_since,
)
from harness.waiting import wait_until

pytestmark = [pytest.mark.wide, pytest.mark.process, pytest.mark.timeout(600)]


class PostOffice(TypedCluster):
    def __init__(self, directory, size):
        super().__init__(directory, size, "post_office")

    def start_courier(self, library, member):
        """Restarts a member as one that delivers letters. Later starts deliver none."""
        self.edit({"IS_COURIER = False": "IS_COURIER = True"})
        self.start(library, member)
        self.edit({})

    def use_celery(self, library, member, earlier_runs):
        environment = self.environment(library, member) | {"RAFTHTTP_MEMBERS": member}
        library.run(environment, "celery_client", str(earlier_runs), preloaded=preloads.CELERY)

    def wait_for_queue(self, library, member, name, **expected):
        def has_figures():
            figures = self.command_line(library, member, "queue", "list", name, "--json")
            return figures and expected.items() <= json.loads(figures).items()

        wait_until(has_figures, f"{name} has {expected}")

    def check_delivered(self, member, letters):
        wait_until(lambda: len(self.ask(member, "delivered")) >= len(letters), "all are delivered")
        assert self.ask(member, "delivered") == letters

    def posted(self):
        """Returns the letters that the commands have enqueued."""
        return [f"{number} for 0.80" for number in range(len(self.acknowledged))]

    def check_local_read(self, member, text):
        """Reads until the table has answered. Every read must return this text."""

        def hits():
            assert self.ask(member, "get_notice") == text
            metrics = self.request("GET", "/metrics", member).text
            return float(re.search(r"(?m)^raft_cache_table_hits_total (.+)", metrics)[1])

        before = hits()
        wait_until(lambda: hits() > before, f"the table of {member} answers reads")


def fill(office, release, member):
    office.write(3)
    office.ask(member, "enqueue", text="keyed", key="once")
    office.ask(member, "enqueue", text="urgent", priority=5)
    office.ask(member, "enqueue", text="delayed", delay=3600)
    office.ask(member, "enqueue", text="dead", task="forward")
    office.wait_for_queue(release, member, "task/forward", dead=1)
    office.use_celery(release, member, 0)
    office.ask(member, "set_notice", text="old")
    office.check_local_read(member, "old")


def check_filled(office, today, member):
    office.check_local_read(member, "old")
    office.ask(member, "set_notice", text="new")
    office.check_local_read(member, "new")
    office.use_celery(today, member, 1)

    office.ask(member, "enqueue", text="the key is taken", key="once")
    office.start_courier(today, member)
    letters = ["urgent for 1.50", *office.posted(), "keyed for 1.50"]
    office.check_delivered(member, letters)
    office.wait_for_queue(today, member, "task/deliver", waiting=0, held=0, delayed=1)
    office.command_line(today, member, "queue", "revive", "task/forward")
    office.check_delivered(member, [*letters, "dead for 1.50"])
    office.check_copies()


@pytest.mark.gate
@pytest.mark.parametrize("commit", releases_since(FIRST_WITH_QUEUES), ids=name_of)
def test_a_log_a_snapshot_and_a_backup_of_the_release_open_whole(commit, today, tmp_path):
    release = build(commit)
    with PostOffice(tmp_path, 1) as office:
        (member,) = office.members
        data_dir = office.data_dir(member)
        office.start(release)
        fill(office, release, member)
        office.kill(member)
        assert not any(data_dir.glob("snapshots/*"))
        shutil.copytree(data_dir, tmp_path / "log")

        office.start(release)
        office.command_line(release, member, "backup", tmp_path / "backup")
        office.servers[member].stop()
        assert any(data_dir.glob("snapshots/*"))
        data_dir.rename(tmp_path / "snapshot")

        for kept_as in ("log", "snapshot", "backup"):
            print("opening the", kept_as)  # shown on a failure
            if kept_as == "backup":
                office.command_line(today, member, "restore", tmp_path / kept_as)
            else:
                (tmp_path / kept_as).rename(data_dir)
            office.start(today)
            check_filled(office, today, member)
            office.kill(member)
            shutil.rmtree(data_dir)


@pytest.mark.parametrize("commit", releases_since(FIRST_WITH_QUEUES), ids=name_of)
def test_each_version_finishes_the_work_of_the_other_during_a_rolling_upgrade(
    commit, today, tmp_path
):
    release = build(commit)
    with PostOffice(tmp_path, 3) as office:
        first, second, last = office.members

        def check_all_delivered():
            office.check_delivered(first, office.posted())
            office.wait_for_queue(today, last, "task/deliver", waiting=0, held=0)

        office.start(release)
        office.write(3)
        office.use_celery(release, last, 0)

        office.lead(last)
        office.kill(first)
        office.start_courier(today, first)  # a new consumer under an old leader
        office.use_celery(today, last, 1)
        check_all_delivered()

        office.start(today, first)
        office.lead(first)
        office.kill(last)
        office.write(3)
        office.snapshot(first)
        office.snapshot(second)
        office.start_courier(release, last)  # an old consumer, on the snapshot of a new leader
        assert "Receiving the snapshot" in office.servers[last].output()
        office.use_celery(release, first, 2)
        check_all_delivered()

        office.start(release, last)
        office.check_none_is_reported()  # the letters of its writes wait for the last upgrade
        office.start(today, second)
        office.start_courier(today, last)
        office.wait_for_upgrade()
        office.use_celery(today, last, 3)
        office.check_none_is_reported()
        check_all_delivered()
        office.check_copies()
