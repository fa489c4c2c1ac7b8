"""A real worker stops with the reason if the adapter fails in one of Celery's signals."""

import pytest

from harness.queues import celery_sites
from harness.waiting import TIMEOUT_SECONDS

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("real_starts")]

open_site = celery_sites.open_site

SPAWN = {"worker_pool_start_method": "spawn", "worker_proc_alive_timeout": 60}
FORK_SERVER = celery_sites.START_METHODS["forkserver"]


def run_worker(site, pool, broken, **settings):
    """Return the reason in the log file of a worker that must fail."""
    settings |= {"include": ["celery_changed"], "broken": broken}
    worker = site.worker(pool, "-c", "2", "--logfile", broken, **settings)
    assert worker.wait(TIMEOUT_SECONDS) == 1
    return (site.directory / broken).read_text().partition("raft-http cannot adapt it")[2]


def test_a_worker_that_cannot_be_adapted_takes_no_task(open_site):
    site = open_site()
    site.send("work", "a")
    assert "frozenset" in run_worker(site, "prefork", "mingle")
    assert "has no method on_timeout" in run_worker(site, "threads", "request")
    assert "Celery has changed" in run_worker(site, "solo", "tasks")
    assert site.runs() == []


@pytest.mark.parametrize("settings", [{}, SPAWN, FORK_SERVER], ids=["fork", "spawn", "server"])
def test_a_process_of_the_pool_that_cannot_be_adapted_stops_its_worker(open_site, settings):
    assert "Celery has changed" in run_worker(open_site(), "prefork", "pool", **settings)


@pytest.mark.parametrize("pool", celery_sites.POOLS)
def test_a_failure_around_a_task_stops_the_worker_and_loses_no_task(open_site, pool):
    site = open_site()
    result = site.send("work", "a")
    assert "Celery has changed" in run_worker(site, pool, "run", task_acks_late=False)
    assert celery_sites.value(result) == "a"
