"""Celery's broker with real members, workers and web servers."""

import json
import os
import signal
import subprocess
import sys
import time
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import replace

import celery
import pytest
from celery.exceptions import TaskRevokedError
from kombu.exceptions import OperationalError

from harness.celery_results import app_with
from harness.hosts import Hosts, gunicorn, single, supervised, uvicorn
from harness.hosts.host import APPLICATIONS
from harness.servers.processes import serve_cluster
from harness.waiting import TIMEOUT_SECONDS, wait_until
from rafthttp.contrib import clients
from rafthttp.features.queues import calls

pytestmark = [pytest.mark.slow, pytest.mark.process]

SHORT_LEASE = {"broker_transport_options": {"consumer_ttl": 2}}
POOLS = [
    "prefork",
    *(pytest.param(one, marks=pytest.mark.soak) for one in ("threads", "gevent", "solo")),
]
ALONE = ("--without-mingle", "--without-gossip", "--without-heartbeat")


class Site:
    """Sends the tasks of `celery_tasks`, and starts its workers."""

    def __init__(self, stack, directory, addresses, cluster):
        self.directory, self.cluster, self._stack = directory, cluster, stack
        self.url = "rafthttp://" + ",".join(addresses)
        self.app = stack.enter_context(app_with(self.url, broker_url=self.url))
        self.ask = clients.caches_for(addresses).ask
        (directory / "runs").touch()

    def start(self, *arguments, **settings):
        settings |= {"broker_url": self.url, "result_backend": self.url}
        variables = {"CELERY_SETTINGS": json.dumps(settings), "PYTHONPATH": str(APPLICATIONS)}
        process = subprocess.Popen(
            [sys.executable, "-m", "celery", "-A", "celery_tasks", *arguments],
            cwd=self.directory,
            env=os.environ | variables,
            start_new_session=True,
        )
        self._stack.callback(self.kill, process)
        return process

    def worker(self, pool, *flags, **settings):
        return self.start("worker", "-P", pool, "-c", "1", *ALONE, *flags, **settings)

    def kill(self, process):
        if process.returncode is None:
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
            process.wait()

    def send(self, name, *arguments, **options):
        return self.app.send_task(name, arguments, **options)

    def runs(self):
        return (self.directory / "runs").read_text().split()[::2]

    @contextmanager
    def holding(self, text):
        (gate := self.directory / f"hold-{text}").touch()
        yield self.send("work", text)
        gate.unlink()

    def figures(self):
        return next(iter(self.ask(calls.figures("celery/celery"))), None)

    def wait_for(self, **figures):
        def holds():
            now = self.figures()
            return now and all(getattr(now, name) == value for name, value in figures.items())

        wait_until(holds, f"the queue has {figures}")


def value(result):
    return result.get(timeout=TIMEOUT_SECONDS)


@pytest.fixture
def open_site(tmp_path, monkeypatch, own_adapters):
    with ExitStack() as stack:

        def open_site(size=1, hosts=None):
            cluster = stack.enter_context(hosts or serve_cluster(tmp_path, size))
            monkeypatch.setenv("RAFTHTTP_SECRET_FILE", str(cluster.secret_file))
            if hosts is None:
                cluster.start_all()
            return Site(stack, tmp_path, [one.address for one in hosts or cluster.nodes], cluster)

        yield open_site


@pytest.mark.parametrize("pool", ["prefork", "threads", "gevent", "solo"])
def test_a_worker_runs_tasks_and_obeys_commands(open_site, pool):
    site = open_site()
    app, control = site.app, site.app.control
    unknown = site.send("unknown")
    worker = site.worker(pool, "-n", "one@test")
    assert value(site.send("stumble", 2)) == 2
    with pytest.raises(KeyError, match="not yet"):
        value(site.send("stumble", 9))
    due = time.time() + 0.5
    assert value(site.send("clock", countdown=0.5)) >= due
    header = celery.group([app.signature("work", [text]) for text in "ab"], app=app)
    assert value(celery.chord(header, app.signature("work"), app=app).delay()) == ["a", "b"]
    with pytest.raises(TaskRevokedError):
        value(site.send("work", "expired", expires=0.001, countdown=0.1))

    answered = {"destination": ["one@test"], "timeout": TIMEOUT_SECONDS}
    assert control.revoke("revoked", reply=True, **answered)
    with pytest.raises(TaskRevokedError):
        value(site.send("work", "revoked", task_id="revoked"))
    assert control.inspect(**answered).stats()["one@test"]["broker"]["transport"] == "rafthttp"
    assert control.inspect(**answered).conf()["one@test"]["task_acks_late"]
    assert control.add_consumer("other", reply=True, **answered)
    assert value(site.send("work", "routed", queue="other")) == "routed"

    control.shutdown()
    assert worker.wait(TIMEOUT_SECONDS) == 0
    site.wait_for(waiting=0, held=0, dead=1, consumers=0)
    assert unknown.state == "FAILURE"
    assert not {"expired", "revoked"} & {*site.runs()}


def test_a_monitor_sees_the_tasks_of_beat_and_a_new_worker_learns_of_revocations(open_site):
    site = open_site()
    control, events = site.app.control, []
    with site.app.connection_for_read() as connection:
        receiver = site.app.events.Receiver(connection, handlers={"*": events.append})
        with receiver.consumer_context(wakeup=False) as (listening, _, _):
            site.start("worker", "-P", "threads", "-E", "-n", "one@test")
            entry = {"task": "work", "args": ["beat"], "schedule": 0.5}
            beat = site.start("beat", beat_schedule={"often": entry})
            while not events or events[-1]["type"] != "task-succeeded":
                listening.drain_events(timeout=TIMEOUT_SECONDS)
    site.kill(beat)
    assert {"worker-online", "task-received", "task-started"} <= {one["type"] for one in events}
    assert events[-1]["result"] == "'beat'"
    control.revoke("revoked", reply=True, limit=1, timeout=TIMEOUT_SECONDS)
    site.start("worker", "-P", "threads", "-n", "two@test")
    revoked = wait_until(control.inspect(["two@test"]).revoked)
    assert revoked == {"two@test": ["revoked"]}


@pytest.mark.parametrize("pool", POOLS)
def test_a_warm_shutdown_finishes_the_running_task_and_returns_the_others(open_site, pool):
    site = open_site()
    with site.holding("running"):
        for text in "abcde":
            site.send("work", text)
        worker = site.worker(pool)
        wait_until(site.runs)
        site.wait_for(held=4)
        worker.terminate()
        if pool in ("prefork", "threads"):  # the others do nothing else while they are full
            site.wait_for(consumers=0)
    assert worker.wait(TIMEOUT_SECONDS) == 0
    figures, runs = site.figures(), site.runs()
    assert (figures.done, figures.waiting) == (len(runs), 6 - len(runs))
    assert runs == ["running"] or pool != "prefork"  # the others may finish all that they hold
    assert (figures.held, figures.consumers, figures.failures) == (0, 0, 0)


def test_the_tasks_of_a_killed_worker_run_again(open_site):
    site = open_site()
    with site.holding("running") as running:
        prefetched = site.send("work", "prefetched")
        worker = site.worker("prefork", **SHORT_LEASE)
        wait_until(site.runs)
        site.kill(worker)
    site.worker("solo")
    assert (value(running), value(prefetched)) == ("running", "prefetched")
    assert sorted(site.runs()) == ["prefetched", "running", "running"]


@pytest.mark.soak
@pytest.mark.parametrize("pool", ["prefork", "threads", "gevent", "solo"])
def test_a_paused_worker_does_not_begin_the_tasks_that_it_has_lost(open_site, pool):
    site = open_site()
    with site.holding("running"):
        site.send("work", "prefetched")
        worker = site.worker(pool, **SHORT_LEASE)
        wait_until(site.runs)
        worker.send_signal(signal.SIGSTOP)
        site.wait_for(consumers=0, waiting=2)
        assert site.app.control.purge() == 2
        worker.send_signal(signal.SIGCONT)
        site.wait_for(consumers=1)
    assert value(site.send("work", "later")) == "later"
    assert site.runs() == ["running", "later"]


@pytest.mark.parametrize("pool", POOLS)
def test_no_task_is_lost_or_repeated_when_the_leader_and_then_all_members_die(open_site, pool):
    site = open_site(3)
    cluster = site.cluster
    options = {"consumer_ttl": 4}
    worker = site.start("worker", "-P", pool, "-c", "2", "-E", broker_transport_options=options)
    results = [site.send("work", str(number)) for number in range(30)]
    wait_until(site.runs)
    cluster.leader().kill()
    cluster.leader()
    results += [site.send("work", str(number)) for number in range(30, 40)]
    with site.holding("running") as running:
        wait_until(lambda: "running" in site.runs())
        results += [running, site.send("work", "delayed", countdown=3)]
        for node in cluster.nodes:
            node.kill()
        killed = time.monotonic()
        with pytest.raises(OperationalError):
            site.send("work", "refused", queue="unread")
    wait_until(lambda: time.monotonic() > killed + 6, "the outage has outlasted the lease")
    for node in cluster.nodes:
        cluster.start(node)
    cluster.wait_until_whole()
    texts = [value(one) for one in results]
    assert site.app.control.ping(limit=1, timeout=TIMEOUT_SECONDS)
    site.wait_for(waiting=0, held=0, done=42)
    assert sorted(site.runs()) == sorted(texts)
    assert worker.poll() is None


@pytest.mark.parametrize("pool", POOLS[:2])
def test_a_chain_goes_on_after_an_outage_and_into_a_full_queue(open_site, pool):
    site = open_site()
    site.worker(pool)
    (gate := site.directory / "hold-first").touch()
    texts = ["connects", "first", "second"]
    steps = [site.app.signature("work", [one], immutable=True) for one in texts]
    result = celery.chain(steps, app=site.app).delay()
    wait_until(lambda: "first" in site.runs(), "the first step runs")
    site.wait_for(held=1)
    site.ask(calls.limit("celery/celery", site.ask(calls.figures("celery/celery"))[0].size_bytes))
    for node in site.cluster.nodes:
        node.kill()
    gate.unlink()
    killed = time.monotonic()
    wait_until(lambda: time.monotonic() > killed + 8, "Celery would have given up")
    site.cluster.start_all()
    assert (value(result), site.runs()) == ("second", texts)


@pytest.mark.soak
def test_a_task_that_kills_its_process_of_the_pool_becomes_a_dead_letter(open_site):
    site = open_site()
    site.send("poison")
    settings = {"task_reject_on_worker_lost": True, "worker_lost_wait": 0.1}
    site.worker("prefork", broker_transport_options={"deliveries_max": 2}, **settings)
    site.wait_for(dead=1)
    assert value(site.send("work", "later")) == "later"
    assert site.runs() == ["poison", "poison", "later"]


@pytest.mark.soak
def test_a_task_that_kills_its_worker_becomes_a_dead_letter_and_takes_no_other_along(open_site):
    site = open_site()
    site.send("poison")
    others = [site.send("work", text) for text in "abc"]
    for _ in range(5):
        assert site.worker("solo", **SHORT_LEASE).wait(TIMEOUT_SECONDS) == -signal.SIGKILL
    site.worker("solo")
    assert [value(one) for one in others] == ["a", "b", "c"]
    site.wait_for(dead=1, held=0, waiting=0)


MEMBER = supervised(None, listens=True)
SERVERS = {
    "wsgi": (gunicorn("--preload", app="celery_web:wsgi", workers=2), "wsgi"),
    "asgi": (uvicorn(app="celery_web:asgi", workers=2), "asgi"),
    "asgi without settings": (single(app="celery_web:asgi"), "asgi"),
}


@pytest.mark.parametrize("name", SERVERS)
def test_views_send_tasks_through_the_node_of_their_site(open_site, tmp_path, name):
    server, kind = SERVERS[name]
    site = open_site(hosts=Hosts(tmp_path, server, 1, variables={"CELERY_SERVER": kind}))
    replies = [site.cluster[0].request("GET", path) for path in ("/loop", "/thread") * 2]
    assert [one.status for one in replies] == [200] * 4
    site.worker("solo")
    assert [value(site.app.AsyncResult(one.text)) for one in replies] == ["web"] * 4


def test_a_worker_finds_the_member_of_its_host(open_site, tmp_path):
    command = tuple(one.replace("shared:", "celery_web:") for one in MEMBER.command)
    site = open_site(hosts=Hosts(tmp_path, replace(MEMBER, command=command), 1))
    site.url = "rafthttp://"
    with pytest.MonkeyPatch.context() as patch:
        for name, text in site.cluster[0].variables.items():
            patch.setenv(name, text)
        site.worker("prefork", imports=["celery_web"])
    assert value(site.send("work", "a")) == "a"
