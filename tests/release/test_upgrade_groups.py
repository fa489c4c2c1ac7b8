"""A Celery group is stored task by task until all members know batches."""

import pytest
from celery import group
from kombu import pools

from harness.queues.celery_results import app_with
from harness.releases.clusters import TypedCluster
from harness.releases.library import FIRST_WITH_REVOCATIONS, build
from harness.waiting import wait_until
from rafthttp import Client
from rafthttp.contrib.celery import batches
from rafthttp.features.queues import calls, operations

pytestmark = [pytest.mark.wide, pytest.mark.process]


@pytest.mark.gate
def test_a_group_has_batches_only_after_the_upgrade(today, tmp_path, monkeypatch, own_adapters):
    monkeypatch.setenv("RAFTHTTP_SECRET_FILE", str(tmp_path / "secret"))
    batched_counts = []
    ask = batches.ask_any_release

    def ask_and_note(cluster, call):
        answer = ask(cluster, call)
        if isinstance(call.operation, operations.PutBatch):
            batched_counts.append(answer)
        return answer

    def send_group(member, **options):
        with app_with("disabled", broker_url=f"rafthttp://{member}") as app:
            names = [f"task-{number}" for number in range(5)]
            group([app.signature(name) for name in names]).apply_async(**options)
            messages = client.internals.ask(calls.peek("celery/celery"))
            bodies = [
                client.internals.ask(calls.find("celery/celery", message.number)).body
                for message in messages
            ]
            assert all(name.encode() in body for name, body in zip(names, bodies, strict=True))
            app.control.purge()
        pools.reset()
        return batched_counts

    monkeypatch.setattr(batches, "ask_any_release", ask_and_note)
    with TypedCluster(tmp_path, 2, "theatre") as cluster, Client(cluster.members) as client:
        new, old = cluster.members
        cluster.start(build(FIRST_WITH_REVOCATIONS))
        cluster.write(1)
        cluster.start(today, new)
        cluster.write(1)
        for member in cluster.members:
            assert send_group(member) == send_group(member, countdown=600) == []
        cluster.start(today, old)
        cluster.write(1)
        assert wait_until(lambda: send_group(new), "a group has a batch") == [4]
