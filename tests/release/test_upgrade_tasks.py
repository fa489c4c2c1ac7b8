"""Waiting tasks and Celery's results outlast a rolling upgrade.

Members run `applications/post_office.py`. `applications/celery_client.py` checks Celery's work.
"""

import json

import pytest

from harness.processes import preloads
from harness.releases.clusters import TypedCluster
from harness.waiting import wait_until

pytestmark = [pytest.mark.wide, pytest.mark.timeout(600)]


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


def test_each_version_finishes_the_work_of_the_other_during_a_rolling_upgrade(
    release, today, tmp_path
):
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
