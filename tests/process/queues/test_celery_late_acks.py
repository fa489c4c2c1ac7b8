"""A real worker holds back a few late acks. A stop sends them, and a kill repeats their tasks."""

from collections import Counter

import pytest

from harness.queues import celery_sites
from harness.queues.celery_sites import value
from harness.waiting import TIMEOUT_SECONDS, wait_until
from rafthttp.features.locks.holders import ListCall
from rafthttp.features.queues.calls import QueueCall
from rafthttp.features.queues.operations import Update

pytestmark = pytest.mark.slow

# No renewal may take the acks along.
SETTINGS = {"worker_prefetch_multiplier": 100, "broker_transport_options": {"consumer_ttl": 3600}}
POOLS = ["prefork", "threads", "gevent", "solo"]

open_site = celery_sites.open_site


def start_with_four_waiting_acks(site, pool):
    """The first ack goes alone, and the next five together. The tasks 7 to 10 are not acked."""
    site.module = "celery_late_acks"
    worker = site.worker(pool, **SETTINGS)
    for number in range(1, 11):
        value(site.send("work", str(number)))
        if number in (1, 6):
            site.wait_for(done=number)
    return worker


def end_lease(site):
    """Remove the only consumer now, by an update that is out of turn, instead of in an hour."""
    (claim,) = site.ask(ListCall("", None, 10))
    update = Update(claim.name, claim.fence, 10**6, None, [], [], False, 0, False, False)
    assert site.ask(QueueCall(update, int)) is None


@pytest.mark.parametrize("pool", POOLS)
def test_a_killed_worker_repeats_four_finished_tasks_whatever_its_prefetch(open_site, pool):
    site = open_site()
    worker = start_with_four_waiting_acks(site, pool)
    with site.holding("running"):
        wait_until(lambda: "running" in site.runs())
        worker.close()
    end_lease(site)
    site.module = "celery_tasks"
    site.worker("solo")
    site.wait_for(done=11)
    repeated = {text for text, count in Counter(site.runs()).items() if count > 1}
    assert repeated == {"7", "8", "9", "10", "running"}


@pytest.mark.parametrize("pool", POOLS)
def test_a_clean_stop_sends_the_waiting_acks(open_site, pool):
    site = open_site()
    site.send("work", "keeps the queue and its figures", countdown=3600)
    worker = start_with_four_waiting_acks(site, pool)
    assert site.figures().done == 6
    worker.terminate()
    assert worker.wait(TIMEOUT_SECONDS) == 0
    figures = site.figures()
    assert (figures.done, figures.waiting, figures.held) == (10, 0, 0)


def test_the_begin_of_a_task_without_acks_late_does_not_wait(open_site):
    site = open_site()
    site.module = "celery_late_acks"
    worker = site.worker("prefork", **SETTINGS)
    site.send("work", "late")
    site.wait_for(done=1)
    (site.directory / "hold-early").touch()
    site.send("work_once", "early")
    site.wait_for_active_task()
    worker.close()
    end_lease(site)
    site.wait_for(dead=1)
