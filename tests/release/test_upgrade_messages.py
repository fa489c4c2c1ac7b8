"""The messages and the workers of 0.6 outlast an upgrade, whatever has happened to them before.

Members run `applications/post_office.py`, which has a `@node.task`. The workers and producers of
Celery and Django run `applications/parcels_client.py`.
"""

import json
import uuid
from collections import defaultdict
from functools import partial

import pytest

from harness.processes import preloads
from harness.releases.clusters import APPLICATIONS, TypedCluster
from harness.releases.library import FIRST_WITH_QUEUES, build
from harness.waiting import TIMEOUT_SECONDS, wait_until
from rafthttp import Client
from rafthttp.features.queues import calls
from rafthttp.features.queues.operations import Join, Work
from rafthttp.features.queues.records import CLAIM_PREFIX, LEASE_SECONDS_MAX

pytestmark = [pytest.mark.wide, pytest.mark.process, pytest.mark.timeout(600)]

LOST = ["lost 5", "lost 4", "lost 3", "lost 2", "lost 1"]
"""Messages that lose so many consumers. In 0.6, the fifth loss makes a dead letter."""


class Holder:
    """A consumer that holds the next message of a queue."""

    def __init__(self, client, queue):
        self.client = client
        self.name = CLAIM_PREFIX + uuid.uuid4().hex
        self.fence = client.internals.ask(
            calls.QueueCall(Join(self.name, "holder", LEASE_SECONDS_MAX), int)
        )
        assert self.send_work(turn=1, wish=({queue: 0}, 1))

    def get_lost(self):
        """Skips a turn, so that the cluster removes it as at the end of its lease, but at once."""
        assert self.send_work(turn=3, wish=None) is None

    def send_work(self, turn, wish):
        work = Work(self.name, self.fence, turn, wish, settled=[], fetches=[], leaves=False)
        return self.client.internals.ask(calls.QueueCall(work, int))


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

    def send(self, library, queue, *texts, **delays):
        delays = dict.fromkeys(texts, 0) | delays
        self.ids[queue] |= self.run_client(library, "send", queue=queue, delays=delays)

    def read_results(self, library, queue):
        return self.run_client(library, "read", ids=self.ids[queue])

    def read_losses(self, name, *, dead=False):
        messages = self.client.internals.ask(calls.peek(name, dead=dead))
        return [message.losses for message in sorted(messages, key=lambda found: found.number)]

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

    def lose_consumers(self, name):
        """Gives the first five waiting messages of a queue the losses of `LOST`."""
        for count in range(len(LOST), 0, -1):
            for holder in [Holder(self.client, name) for _ in range(count)]:
                holder.get_lost()
        assert self.read_losses(name, dead=True) == [5]


def names_of(queue):
    return [f"celery/{queue}", f"django/{queue}"]


def results_of(texts):
    return {text: [f"shipped {text}"] * 2 for text in texts}


@pytest.fixture(autouse=True)
def variables(tmp_path, monkeypatch):
    monkeypatch.setenv("RAFTHTTP_SECRET_FILE", str(tmp_path / "secret"))
    monkeypatch.setenv("PARCELS", str(tmp_path))


@pytest.mark.parametrize("has_snapshot", [False, True], ids=["log", "snapshot"])
def test_every_message_that_0_6_has_stored_is_delivered(today, tmp_path, has_snapshot):
    release = build(FIRST_WITH_QUEUES)
    names = ["task/deliver", *names_of("mail")]
    texts = ["held", *LOST, "waiting"]
    delays = {"soon": 10, "tomorrow": 86400}
    with ParcelOffice(tmp_path, 1) as office:
        (member,) = office.members
        office.start(release)
        office.send(release, "mail", *texts, **delays)
        for text in [*texts, *delays]:
            office.ask(member, "enqueue", text=text, delay=delays.get(text, 0))
        holders = [Holder(office.client, name) for name in names]
        for name in names:
            office.lose_consumers(name)
        if has_snapshot:
            office.snapshot(member)
        office.kill(member)
        assert any(office.data_dir(member).glob("snapshots/*")) == has_snapshot

        office.start(today)
        office.wait_for_upgrade()
        for name in names:
            assert office.read_losses(name) == [0, 4, 3, 2, 1, 0, 0, 0]
            assert office.read_losses(name, dead=True) == [5]

        office.edit({"IS_COURIER = False": "IS_COURIER = True", "concurrency=1": "concurrency=2"})
        office.start(today)
        office.start_workers(today, "mail")
        office.wait_for_queues(names, waiting=0, delayed=1, held=1, dead=1)
        for name, holder in zip(names, holders, strict=True):
            holder.get_lost()
            assert office.client.internals.ask(calls.revive(name)) == 1
        office.wait_for_queues(names, waiting=0, delayed=1, held=0, dead=0)

        due = [*texts, "soon"]
        assert sorted(office.ask(member, "delivered")) == sorted(f"{text} for 1.50" for text in due)
        office.check_each_ran_once("mail", due)
        expected = results_of(due) | {"tomorrow": ["PENDING", "READY"]}
        assert office.read_results(today, "mail") == expected


def test_workers_of_both_versions_work_on_through_a_rolling_upgrade(today, tmp_path):
    release = build(FIRST_WITH_QUEUES)
    names = [*names_of("old"), *names_of("new")]
    with ParcelOffice(tmp_path, 3) as office:
        first, second, last = office.members

        def send_to_the_other_version(*texts):
            office.send(today, "old", *texts)
            office.send(release, "new", *texts)
            office.wait_for_queues(names, waiting=0, held=1)

        office.start(release)
        office.write(len(LOST))
        old_workers = office.start_workers(release, "old")
        new_workers = office.start_workers(today, "new")
        send_to_the_other_version("slow", "before")

        office.start(today, first)
        office.lead(first)
        send_to_the_other_version("meanwhile")
        office.lose_consumers("task/deliver")  # a new leader must still go by the rules of 0.6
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


@pytest.mark.parametrize("seed", range(3))
def test_random_traffic_of_0_6_replays_alike_and_all_its_messages_end(today, tmp_path, seed):
    def run_traffic(library, *arguments):
        environment = library.environment(tmp_path, APPLICATIONS)
        return json.loads(library.run(environment, "queue_traffic", *arguments))

    written = run_traffic(build(FIRST_WITH_QUEUES), "write", tmp_path / "log", str(seed))
    upgraded = run_traffic(today, "upgrade", tmp_path / "log")
    assert upgraded["checksums"] == written["checksums"]
    assert sorted(upgraded["messages"]) == sorted(written["messages"])


def test_a_worker_of_0_6_leaves_the_reports_of_its_dead_letters_to_a_new_one(today, tmp_path):
    release = build(FIRST_WITH_QUEUES)
    names = names_of("mail")
    with ParcelOffice(tmp_path, 1) as office:
        office.start(today)
        office.start_workers(release, "mail")
        new_workers = office.start_workers(today, "mail")
        office.wait_for_queues(names, consumers=2)
        new_workers.stop()

        office.send(release, "mail", "rejected")
        office.wait_for_queues(names, dead=1)
        office.send(release, "mail", "later")
        office.wait_for_queues(names, done=1, waiting=1, held=0)

        office.start_workers(today, "mail")
        office.wait_for_queues(names, waiting=0, held=0, dead=1)
        office.check_each_ran_once("mail", ["rejected", "later"])
        expected = results_of(["later"]) | {"rejected": ["FAILURE", "FAILED"]}
        assert office.read_results(release, "mail") == expected
