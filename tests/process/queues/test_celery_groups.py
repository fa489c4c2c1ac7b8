"""Celery's groups in batches, with real members and a worker."""

import pytest
from celery import chord

from harness.queues import celery_sites
from harness.queues.celery_sites import value
from harness.waiting import TIMEOUT_SECONDS
from rafthttp.contrib import outages
from rafthttp.contrib.celery import batches

pytestmark = pytest.mark.slow

open_site = celery_sites.open_site


def test_a_chord_runs_each_task_once_and_in_order_if_the_leader_dies(open_site, monkeypatch):
    monkeypatch.setattr(outages, "_ELECTION_SECONDS", TIMEOUT_SECONDS)  # a slow one is no outage
    site = open_site(3)
    site.worker("solo")
    lengths = []
    join_puts = batches.join_puts

    def kill_before_second_batch(puts):
        lengths.append(len(puts))
        if len(lengths) == 2:
            site.cluster.leader().kill()
        return join_puts(puts)

    monkeypatch.setattr(batches, "BATCH_LENGTH_MAX", 10)
    monkeypatch.setattr(batches, "join_puts", kill_before_second_batch)
    texts = [str(number) for number in range(25)]
    header = [site.step("work", text) for text in texts]
    result = chord(header, site.step("work", "body"), app=site.app).delay()
    assert lengths[:2] == [10, 10]
    assert value(result) == "body"
    assert site.runs() == [*texts, "body"]
