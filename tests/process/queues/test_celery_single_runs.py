"""A task without `acks_late` never runs twice by itself, and never vanishes, in each pool."""

import signal

import celery
import pytest
from celery.exceptions import (
    ChordError,
    Reject,
    TaskError,
    TaskRevokedError,
    TimeLimitExceeded,
    WorkerLostError,
)

from harness.queues import celery_sites
from harness.queues.celery_sites import failure, value
from harness.waiting import TIMEOUT_SECONDS, wait_until
from rafthttp.features.queues import calls

pytestmark = pytest.mark.wide

DEFAULTS = {"task_acks_late": False, "broker_transport_options": {"consumer_ttl": 2}}
POOLS = ["prefork", "threads", "gevent", "solo"]

open_site = celery_sites.open_site


def start_held_task(site, pool, signature=None, **settings):
    """Return a worker and the result of its running task, once the cluster knows of the run."""
    (site.directory / "hold-running").touch()
    result = (signature or site.step("work", "running")).delay()
    site.send("work", "prefetched")
    worker = site.worker(pool, worker_prefetch_multiplier=1, **DEFAULTS | settings)
    wait_until(lambda: "running" in site.runs())
    site.wait_for(held=2)  # only a begun task leaves its place in the prefetch
    return worker, result


def release(site):
    (site.directory / "hold-running").unlink()


@pytest.mark.parametrize("pool", POOLS)
def test_a_killed_worker_leaves_a_dead_letter_that_fails_its_chain_until_a_revival(open_site, pool):
    site = open_site()
    first = site.step("work", "running").on_error(site.step("work", "errback"))
    chain = celery.chain(first, site.step("work", "next"), app=site.app)
    worker, last = start_held_task(site, pool, chain)
    worker.close()
    release(site)
    site.worker("solo", **DEFAULTS)
    assert isinstance(failure(last.parent), TaskError)
    assert "dead letter" in str(failure(last))
    wait_until(lambda: len(site.runs()) == 3)
    site.wait_for(dead=1, waiting=0, held=0)
    assert sorted(site.runs()) == ["errback", "prefetched", "running"]
    site.ask(calls.revive("celery/celery"))
    wait_until(lambda: "next" in site.runs())
    site.wait_for(dead=0, waiting=0, held=0)
    assert value(site.app.AsyncResult(last.id)) == "next"


def test_a_killed_process_of_the_pool_leaves_a_dead_letter_and_fails_its_chord(open_site):
    site = open_site()
    part = site.step("poison", task_id="poison")
    chord = celery.chord([site.step("clock"), part], site.step("work", "body"), app=site.app)
    result = chord.delay()
    site.worker("prefork", worker_lost_wait=0.1, **DEFAULTS)
    assert isinstance(failure(result), ChordError)
    assert isinstance(failure(site.app.AsyncResult("poison")), WorkerLostError)
    site.wait_for(dead=1, waiting=0, held=0)
    assert site.runs() == ["poison"]


@pytest.mark.parametrize("pool", POOLS)
def test_a_task_that_succeeds_after_another_worker_has_failed_it_is_no_dead_letter(open_site, pool):
    site = open_site()
    worker, result = start_held_task(site, pool)
    worker.send_signal(signal.SIGSTOP)
    site.worker("solo", **DEFAULTS)
    assert isinstance(failure(result), TaskError)
    site.wait_for(dead=1, waiting=0, held=0)
    release(site)
    worker.send_signal(signal.SIGCONT)
    site.wait_for(dead=0, waiting=0, held=0)
    assert value(site.app.AsyncResult(result.id)) == "running"
    assert site.runs().count("running") == 1


@pytest.mark.parametrize("cause", ["lease", "restart"])
@pytest.mark.parametrize("pool", ["prefork", "threads"])
def test_a_worker_does_not_fail_the_chord_of_a_task_that_it_still_runs(open_site, pool, cause):
    site = open_site()
    chord = celery.chord([site.step("work", "running")], site.step("work", "body"), app=site.app)
    worker, result = start_held_task(site, pool, chord)
    if cause == "lease":
        worker.send_signal(signal.SIGSTOP)
        site.wait_for(dead=1)
        worker.send_signal(signal.SIGCONT)
    else:
        site.app.control.broadcast("break_loop")
    site.wait_for(dead=1, consumers=1, held=1)  # it has the report
    release(site)
    assert value(result) == "body"
    site.wait_for(dead=0, waiting=0, held=0)
    assert site.runs().count("running") == 1


@pytest.mark.parametrize("pool", POOLS)
def test_a_warm_shutdown_finishes_the_task(open_site, pool):
    site = open_site()
    site.send("work", "keeps the queue and its figures", countdown=3600)
    worker, result = start_held_task(site, pool)
    worker.terminate()
    if pool in ("prefork", "threads"):  # the others do nothing else while they are full
        site.wait_for(consumers=0)
    release(site)
    assert worker.wait(TIMEOUT_SECONDS) == 0
    figures = site.figures()
    assert (value(result), figures.dead, figures.held) == ("running", 0, 0)
    assert (figures.done, figures.waiting) == (len(site.runs()), 2 - len(site.runs()))


@pytest.mark.parametrize("pool", ["prefork", "gevent"])  # the others cannot end a task
def test_a_cold_shutdown_leaves_a_dead_letter(open_site, pool):
    site = open_site()
    worker, result = start_held_task(site, pool)
    worker.send_signal(signal.SIGQUIT)
    worker.wait(TIMEOUT_SECONDS)
    site.worker("solo", **DEFAULTS)
    assert isinstance(failure(result), TaskError)
    site.wait_for(dead=1, waiting=0, held=0)
    assert sorted(site.runs()) == ["prefetched", "running"]


@pytest.mark.parametrize("pool", POOLS)
def test_a_task_that_ends_by_itself_leaves_no_message(open_site, pool):
    site = open_site()
    site.worker(pool, **DEFAULTS)
    assert value(site.send("stumble", 2)) == 2
    assert isinstance(failure(site.send("misbehave", "raises")), KeyError)
    assert isinstance(failure(site.send("misbehave", "rejects")), Reject)
    assert isinstance(failure(site.send("misbehave", "requeues")), Reject)
    ignored = site.send("misbehave", "ignores")
    site.wait_for(done=7, dead=0, waiting=0, held=0)
    assert ignored.state == "PENDING"
    assert site.runs() == ["raises", "rejects", "requeues", "ignores"]


@pytest.mark.parametrize("pool", ["prefork", "gevent"])  # the others cannot end a task
def test_a_time_limit_and_a_termination_leave_no_message(open_site, pool):
    site = open_site()
    site.worker(pool, "-c", "2", **DEFAULTS)
    for text in ("slow", "unwanted"):
        (site.directory / f"hold-{text}").touch()
    assert isinstance(failure(site.send("work", "slow", time_limit=0.5)), TimeLimitExceeded)
    site.wait_for(done=1, held=0)
    unwanted = site.send("work", "unwanted")
    site.wait_for_active_task()
    unwanted.revoke(terminate=True)
    with pytest.raises(TaskRevokedError):
        value(unwanted)
    site.wait_for(done=2, dead=0, waiting=0, held=0)


@pytest.mark.parametrize("way", ["exits", "exhausts"])
@pytest.mark.parametrize("pool", POOLS)
def test_a_task_that_ends_its_process_is_a_dead_letter_after_one_run(open_site, pool, way):
    site = open_site()
    result = site.send("misbehave", way)
    worker = site.worker(pool, worker_lost_wait=0.1, **DEFAULTS)
    site.wait_for(dead=1)
    worker.close()
    site.worker("solo", **DEFAULTS)
    failure(result)
    site.wait_for(dead=1, waiting=0, held=0)
    assert site.runs() == [way]
