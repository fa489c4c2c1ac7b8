"""The workers and producers of both versions work together through a rolling upgrade.

Members run `applications/post_office.py`, which has a `@node.task`. The workers and producers of
Celery and Django run `applications/parcels_client.py`.
"""

import json
from collections import defaultdict
from functools import partial

import pytest

from harness.processes import preloads
from harness.releases.clusters import TypedCluster
from harness.waiting import TIMEOUT_SECONDS, wait_until
from rafthttp import Client
from rafthttp.features.queues import calls

pytestmark = [pytest.mark.wide, pytest.mark.timeout(600)]


class ParcelOffice(TypedCluster):
    def __init__(self, directory, size):
        super().__init__(directory, size, "post_office")
        self.client = Client(self.members, timeout=TIMEOUT_SECONDS)
        self.ids = defaultdict(dict)

    def __exit__(self, *error):
        self.client.close()
        super().__exit__(*error)

    def start_workers(self, library, queue):
        words = ("parcels_client", "work", json.dumps({"queue": queue}))
        return self.spawn(library, self.members[0], *words, preloaded=preloads.CELERY)

    def run_client(self, library, action, **arguments):
        environment = self.environment(library, self.members[0])
        words = ("parcels_client", action, json.dumps(arguments))
        return json.loads(library.run(environment, *words, preloaded=preloads.CELERY))

    def send(self, library, queue, *texts):
        self.ids[queue] |= self.run_client(library, "send", queue=queue, texts=texts)

    def read_results(self, library, queue):
        return self.run_client(library, "read", ids=self.ids[queue])

    def wait_for_queues(self, names, **expected):
        def has_figures(name):
            found = self.client.internals.ask(calls.read_stats(name))
            return found and {field: getattr(found[0], field) for field in expected} == expected

        for name in names:
            wait_until(partial(has_figures, name), f"{name} has {expected}")

    def check_each_ran_once(self, queue, texts):
        runs = (self.directory / "runs").read_text().splitlines()
        for name in names_of(queue):
            found = [line.removeprefix(f"{name}: ") for line in runs if line.startswith(name)]
            assert sorted(found) == sorted(texts), name


def names_of(queue):
    return [f"celery/{queue}", f"django/{queue}"]


def results_of(texts):
    return {text: [f"shipped {text}"] * 2 for text in texts}


@pytest.fixture(autouse=True)
def variables(tmp_path, monkeypatch):
    monkeypatch.setenv("RAFTHTTP_SECRET_FILE", str(tmp_path / "secret"))
    monkeypatch.setenv("PARCELS", str(tmp_path))


def test_workers_of_both_versions_work_on_through_a_rolling_upgrade(release, today, tmp_path):
    names = [*names_of("old"), *names_of("new")]
    with ParcelOffice(tmp_path, 3) as office:
        first, second, last = office.members

        def send_to_the_other_version(*texts):
            office.send(today, "old", *texts)
            office.send(release, "new", *texts)
            office.wait_for_queues(names, waiting=0, held=1)

        office.start(release)
        office.write(5)
        old_workers = office.start_workers(release, "old")
        new_workers = office.start_workers(today, "new")
        send_to_the_other_version("slow", "before")

        office.start(today, first)
        office.lead(first)
        send_to_the_other_version("meanwhile")
        office.check_none_is_reported()

        office.start(today, second)
        office.start(today, last)
        office.wait_for_upgrade()
        send_to_the_other_version("afterwards")
        (tmp_path / "finish").touch()
        office.wait_for_queues(names, waiting=0, held=0, failures=0)

        texts = ["slow", "before", "meanwhile", "afterwards"]
        for queue, producer in (("old", today), ("new", release)):
            office.check_each_ran_once(queue, texts)
            assert office.read_results(producer, queue) == results_of(texts)
        office.check_none_is_reported()
        office.check_copies()
        assert old_workers.running
        assert new_workers.stop() == 0
