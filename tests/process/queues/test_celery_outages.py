"""Real Celery workers while the cluster has no quorum, or a queue is full."""

import signal

import celery
import pytest
from celery.exceptions import TimeLimitExceeded

from harness.queues import celery_sites
from harness.queues.celery_sites import POOLS, START_METHODS, value
from harness.waiting import wait_until
from rafthttp.features.queues import calls

pytestmark = pytest.mark.slow

open_site = celery_sites.open_site

SETTINGS = {
    "include": ["celery_workflows"],
    "broker_transport_options": {"timeout": 2, "consumer_ttl": 60},
    "result_backend_transport_options": {"timeout": 2},
}
WAITS = "a worker waits until the cluster answers"


def start_worker(site, pool, **settings):
    flags = ["-E", "--without-mingle", "--heartbeat-interval", "1", "--logfile", "worker.log"]
    return site.start("worker", "-P", pool, "-c", "1", *flags, **SETTINGS | settings)


def wait_for_log(site, text):
    wait_until(lambda: text in (site.directory / "worker.log").read_text(), f"it logs {text!r}")


def count_mails(site):
    return sum(queue.waiting for queue in site.ask(calls.read_stats("celery/mail")))


@pytest.mark.parametrize("pool", POOLS)
def test_what_a_task_sends_without_a_quorum_arrives_once(open_site, pool):
    site = open_site(3)
    site.worker(pool, "--logfile", "worker.log", **SETTINGS)
    result = site.send("newsletter", 10**6)
    wait_until(lambda: count_mails(site))
    leader = site.cluster.leader()
    followers = [node for node in site.cluster.nodes if node is not leader]
    for node in followers:
        node.kill()
    wait_for_log(site, WAITS)
    (site.directory / "enough").touch()
    site.cluster.start(followers[0])  # so the leader's log, with the first attempt, wins
    assert value(result) == count_mails(site)


@pytest.mark.parametrize("pool", ["prefork", "gevent"])
def test_a_time_limit_ends_a_task_in_an_outage_and_its_failure_is_stored_later(open_site, pool):
    site = open_site()
    start_worker(site, pool)
    result = site.send("limited", link_error=site.step("work", "errback"))
    wait_until(site.runs)
    site.cluster.nodes[0].kill()
    wait_for_log(site, "Hard time limit")
    heartbeats = site.directory / "heartbeats"
    before = heartbeats.stat().st_size
    wait_until(lambda: heartbeats.stat().st_size > before + 3, "the loop goes on")
    site.cluster.start_all()
    with pytest.raises(TimeLimitExceeded):
        value(result)
    wait_until(lambda: "errback" in site.runs())  # with prefork, Celery itself calls it twice
    site.wait_for(waiting=0, held=0, dead=0)
    assert site.runs().count("limited") == 1


@pytest.mark.parametrize(
    ("pool", "start_method"),
    [
        *(("prefork", name) for name in START_METHODS),
        *((pool, "fork") for pool in ("threads", "gevent", "solo")),
    ],
)
def test_term_ends_a_worker_in_an_outage_and_its_unfinished_chain_goes_on_later(
    open_site, pool, start_method
):
    site = open_site()
    options = {"timeout": 2, "consumer_ttl": 10}
    settings = START_METHODS[start_method]
    worker = start_worker(site, pool, broker_transport_options=options, **settings)
    (gate := site.directory / "hold-first").touch()
    result = (site.step("work", "first") | site.step("work", "second")).delay()
    wait_until(site.runs)
    site.cluster.nodes[0].kill()
    gate.unlink()
    wait_for_log(site, WAITS)
    worker.send_signal(signal.SIGTERM)
    wait_until(lambda: worker.poll() is not None, "the worker has ended")
    assert worker.returncode == 0
    assert "could not send" not in (site.directory / "worker.log").read_text()
    site.cluster.start_all()
    site.worker("solo")
    assert value(result) == "second"
    assert site.runs() == ["first", "first", "second"]


@pytest.mark.gate
@pytest.mark.parametrize(
    ("pool", "settings"),
    [
        ("prefork", {}),
        pytest.param("prefork", {"worker_pool_start_method": "spawn"}, marks=pytest.mark.soak),
        pytest.param("gevent", {}, marks=pytest.mark.soak),
    ],
)
def test_a_full_queue_refuses_fan_out_but_no_step_of_accepted_work(open_site, pool, settings):
    site = open_site()

    def work(text):
        return site.step("work", text)

    def group(*steps):
        return celery.group(*steps, app=site.app)

    accepted = [
        (work("charge") | work("ship")).delay(),
        (work("split") | group(work("a"), work("b")) | work("join")).delay(),
        (group(site.step("extend"), work("part")) | work("body")).delay(),
        site.send("stumble", 2),
        site.send("delegate"),
    ]
    site.send("slip", link_error=work("errback"))
    fan_out = site.send("newsletter", 100, link=[work("linked"), work("linked-too")])
    site.app.backend.fallback_chord_unlock(site.app.GroupResult("id", [fan_out]), work("unlocked"))
    site.send("work", "never", countdown=3600)  # the queue stays full
    site.ask(calls.set_limit("celery/celery", 1))
    site.ask(calls.set_limit("celery/mail", 4096))
    site.worker(pool, include=SETTINGS["include"], **settings)
    assert list(map(value, accepted)) == ["ship", "join", "body", 2, ["left", "right"]]
    assert 0 < value(fan_out) < 100
    assert 4096 < site.ask(calls.read_stats("celery/mail"))[0].size_bytes <= 8192
    wait_until(lambda: {"added", "errback", "linked", "linked-too", "unlocked"} <= {*site.runs()})


def test_a_slow_error_callback_holds_up_no_other_task_and_ends_before_its_worker(open_site):
    site = open_site()
    worker = start_worker(site, "prefork")
    (gate := site.directory / "hold-apology").touch()
    site.send("limited", link_error=site.app.signature("apologize"))
    wait_until(lambda: "apology" in site.runs())
    assert value(site.send("work", "mail")) == "mail"
    site.wait_for(waiting=0, held=1)
    worker.send_signal(signal.SIGTERM)
    wait_for_log(site, "waits for results and error callbacks")
    gate.unlink()
    wait_until(lambda: worker.poll() is not None, "the worker has ended")
    assert "apologized" in site.runs()
    assert not site.ask(calls.peek("celery/celery"))
