"""Celery's broker with real members, workers and web servers."""

import signal
import time
from dataclasses import replace

import celery
import pytest
from celery.exceptions import (
    ChordError,
    NotRegistered,
    Reject,
    TaskError,
    TaskRevokedError,
    WorkerLostError,
)
from kombu.exceptions import EncodeError, OperationalError

from harness.hosts import Hosts, gunicorn, single, supervised, uvicorn
from harness.queues import celery_sites
from harness.queues.celery_results import app_with
from harness.queues.celery_sites import POOLS, failure, value
from harness.waiting import TIMEOUT_SECONDS, wait_until
from rafthttp.features.queues import calls

pytestmark = pytest.mark.slow

SHORT_LEASE = {"broker_transport_options": {"consumer_ttl": 2}}
EVERY_POOL = ["prefork", "threads", "gevent", "solo"]
TWO_DELIVERIES = {"broker_transport_options": {"deliveries_max": 2}}

open_site = celery_sites.open_site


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
    beat.close()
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
        worker.close()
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
    site.ask(
        calls.set_limit("celery/celery", site.ask(calls.read_stats("celery/celery"))[0].size_bytes)
    )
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
    poison = site.send("poison")
    settings = {"task_reject_on_worker_lost": True, "worker_lost_wait": 0.1}
    site.worker("prefork", broker_transport_options={"deliveries_max": 2}, **settings)
    site.wait_for(dead=1)
    assert "requeued it 2 times" in str(failure(poison))
    assert value(site.send("work", "later")) == "later"
    assert site.runs() == ["poison", "poison", "later"]


@pytest.mark.soak
def test_a_task_that_kills_its_worker_becomes_a_dead_letter_and_takes_no_other_along(open_site):
    site = open_site()
    poison = site.send("poison")
    others = [site.send("work", text) for text in "abc"]
    for _ in range(5):
        assert site.worker("solo", **SHORT_LEASE).wait(TIMEOUT_SECONDS) == -signal.SIGKILL
    site.worker("solo")
    assert [value(one) for one in others] == ["a", "b", "c"]
    assert isinstance(failure(poison), TaskError)
    site.wait_for(dead=1, held=0, waiting=0)


@pytest.mark.parametrize("pool", EVERY_POOL)
def test_a_dead_letter_fails_its_chord_and_chain_and_a_revival_runs_it_again(open_site, pool):
    site = open_site()
    app = site.app
    parts = {
        "requeues": site.step("misbehave", "requeues"),
        "rejects": site.step("misbehave", "rejects"),
        "raises": site.step("misbehave", "raises"),
        "unknown": site.step("unknown"),
        "unreadable": site.step("work", "pickled", serializer="pickle"),
    }
    chords = {}
    for way, part in parts.items():
        part.set(task_id=way).on_error(site.step("work", f"part-{way}"))
        body = site.step("work", "body").on_error(site.step("work", f"chord-{way}"))
        chords[way] = celery.chord([site.step("clock"), part], body, app=app).delay()
    chain = celery.chain(site.step("misbehave", "requeues"), site.step("work", "next"), app=app)
    last = chain.delay()
    site.ask(calls.set_limit("celery/celery", 1))  # error callbacks need no room
    site.worker(pool, task_acks_on_failure_or_timeout=False, **TWO_DELIVERIES)
    assert all(isinstance(failure(chord), ChordError) for chord in chords.values())
    assert "requeued it 2 times" in str(failure(last))
    site.wait_for(dead=6, waiting=0, held=0, delayed=0)
    assert isinstance(failure(app.AsyncResult("requeues")), TaskError)
    assert isinstance(failure(app.AsyncResult("raises")), KeyError)
    assert isinstance(failure(app.AsyncResult("unknown")), NotRegistered)
    assert "ContentDisallowed" in str(failure(app.AsyncResult("unreadable")))
    errbacks = {f"{kind}-{way}" for kind in ("part", "chord") for way in parts}
    errbacks.remove("part-unreadable")
    assert sorted(run for run in site.runs() if "-" in run) == sorted(errbacks)

    site.ask(calls.set_limit("celery/celery", 0))
    (site.directory / "mended").touch()
    assert site.ask(calls.revive("celery/celery")) == 6
    site.wait_for(dead=2, waiting=0, held=0)
    assert value(app.AsyncResult("requeues")) == "requeues"
    assert value(app.AsyncResult(last.id)) == "next"
    assert {app.AsyncResult(chord.id).state for chord in chords.values()} == {"FAILURE"}
    assert "body" not in site.runs()


@pytest.mark.gate
@pytest.mark.parametrize("backend", ["disabled", "rpc://", "file://{}"])
def test_a_dead_letter_is_reported_to_any_back_end_beside_the_loop(open_site, tmp_path, backend):
    site = open_site()
    url = backend.format(tmp_path)
    site.worker("solo", result_backend=url, **TWO_DELIVERIES)
    (gate := tmp_path / "hold-alarm").touch()
    with app_with(url, broker_url=site.url) as app:
        broken = app.signature("alarm", kwargs={"unexpected": 1})
        alarm = app.signature("alarm", kwargs={"text": "alarm"})
        result = app.send_task("misbehave", ["requeues"], link_error=[broken, alarm])
        wait_until(lambda: "alarm" in site.runs())
        app.send_task("work", ["beside"])
        wait_until(lambda: "beside" in site.runs())
        gate.unlink()
        if backend != "disabled":
            with pytest.raises(TaskError, match="dead letter"):
                value(result)
    site.wait_for(dead=1, waiting=0, held=0, delayed=0)


@pytest.mark.gate
def test_a_finished_task_does_not_run_again_because_its_end_cannot_be_stored(open_site, tmp_path):
    site = open_site()
    url = f"file://{tmp_path}"
    (obstacle := tmp_path / "celery-task-meta-blocked").mkdir()
    site.send("hooked")
    site.send("work", "mail", task_id="blocked")
    site.worker("prefork", result_backend=url)
    site.wait_for(dead=1, done=1)
    obstacle.rmdir()
    assert "it has run" in str(failure(app_with(url).AsyncResult("blocked")))
    assert sorted(site.runs()) == ["hook", "hooked", "mail"]


@pytest.mark.gate
def test_a_task_that_was_acknowledged_early_fails_if_it_asks_to_be_requeued(open_site):
    site = open_site()
    site.worker("solo", task_acks_late=False)
    assert isinstance(failure(site.send("misbehave", "requeues")), Reject)


@pytest.mark.gate
def test_messages_that_wait_for_a_rate_limit_leave_the_pool_to_others_after_a_kill(open_site):
    site = open_site()
    settings = {"task_annotations": {"clock": {"rate_limit": "1/h"}}, **SHORT_LEASE}
    for _ in range(4):
        site.send("clock")
    worker = site.worker("threads", **settings)
    site.wait_for(done=1, held=3)
    worker.close()
    site.wait_for(waiting=3)
    site.worker("threads", **settings)
    assert value(site.send("work", "harmless")) == "harmless"


@pytest.mark.gate
def test_a_report_is_repeated_until_the_back_end_takes_it(open_site, tmp_path):
    site = open_site()
    url = f"file://{tmp_path}"
    (obstacle := tmp_path / "celery-task-meta-blocked").mkdir()
    site.send("unknown", task_id="blocked")
    worker = site.worker("solo", result_backend=url)
    site.wait_for(dead=1, delayed=1)
    obstacle.rmdir()
    site.wait_for(dead=1, waiting=0, held=0, delayed=0)
    assert isinstance(failure(app_with(url).AsyncResult("blocked")), NotRegistered)
    assert worker.poll() is None


@pytest.mark.gate
def test_a_damaged_message_is_a_dead_letter_and_ends_no_worker(open_site):
    site = open_site()
    bodies = {"no-json": "{", "no-triple": "[1]", "no-list": "7"}
    with site.app.producer_or_acquire() as producer:
        for name, body in bodies.items():
            headers = {"task": "work", "id": name}
            producer.publish(body, "celery", content_type="application/json", headers=headers)
        producer.publish([[], {}, {}], "celery", headers={"task": "work"})
        producer.publish({"task": "unknown", "id": "protocol-1", "args": []}, "celery")
    site.ask(calls.put("celery/celery", b"foreign"))
    site.worker("solo", **TWO_DELIVERIES)
    site.wait_for(dead=6, waiting=0, held=0, delayed=0)
    assert all(isinstance(failure(site.app.AsyncResult(name)), TaskError) for name in bodies)
    assert isinstance(failure(site.app.AsyncResult("protocol-1")), NotRegistered)
    assert value(site.send("work", "later")) == "later"


@pytest.mark.parametrize("pool", EVERY_POOL)
def test_an_exit_fails_its_task_and_a_memory_error_counts_as_a_loss(open_site, pool):
    site = open_site()
    worker = site.worker(pool, worker_lost_wait=0.1)
    assert isinstance(failure(site.send("misbehave", "exits")), WorkerLostError | SystemExit)
    site.wait_for(waiting=0, held=0)
    site.send("misbehave", "exhausts")
    if pool in ("prefork", "solo"):
        assert worker.wait(TIMEOUT_SECONDS) == 1
        assert site.losses() == [1]
    else:  # the error ends only a thread or a greenlet
        site.wait_for(dead=1, waiting=0, held=0)
        assert site.runs().count("exhausts") == 5


@pytest.mark.gate
def test_a_restart_of_the_consumer_counts_only_for_the_task_that_has_begun(open_site):
    site = open_site()
    with site.holding("running"):
        site.send("work", "prefetched")
        site.worker("prefork")
        site.wait_for_active_task()
        site.app.control.broadcast("break_loop")
        site.wait_for(failures=1, held=2)
        assert site.losses() == [1, 0]


@pytest.mark.parametrize(
    ("pool", "way"),
    [("solo", "TERM"), ("gevent", "TERM"), ("threads", "command"), ("prefork", "QUIT")],
)
def test_a_requested_stop_counts_for_no_task_even_if_a_kill_follows(open_site, pool, way):
    site = open_site()
    with site.holding("running"):
        worker = site.worker(pool)
        if pool == "prefork":
            site.wait_for_active_task()
        else:
            wait_until(site.runs)
        if way == "command":
            site.app.control.shutdown()
        else:
            worker.send_signal(signal.Signals[f"SIG{way}"])
        site.wait_for(consumers=0)
        if way == "QUIT":
            worker.wait(TIMEOUT_SECONDS)
        worker.close()
        site.wait_for(waiting=1)
    [message] = site.ask(calls.peek("celery/celery"))
    assert (message.losses, message.attempts) == (0, 0)


@pytest.mark.parametrize("pool", [EVERY_POOL[0], "gevent"])
def test_a_task_that_always_exceeds_its_time_limit_becomes_a_dead_letter(open_site, pool):
    site = open_site()
    (site.directory / "hold-slow").touch()
    slow = site.send("work", "slow", time_limit=0.5)
    site.worker(pool, task_acks_on_failure_or_timeout=False, **TWO_DELIVERIES)
    site.wait_for(dead=1, waiting=0, held=0)
    assert "TimeLimitExceeded" in repr(failure(slow))
    assert site.ask(calls.peek("celery/celery", dead=True))[0].attempts == 2


@pytest.mark.gate
@pytest.mark.parametrize("way", ["pool_grow", "autoscale"])
def test_suspects_fill_the_pool_as_it_grows_and_are_not_prefetched(open_site, way):
    site = open_site()
    (site.directory / "hold-suspect").touch()
    with site.app.connection_for_read() as connection:
        for _ in range(6):
            site.send("work", "suspect")
        for message in [connection.default_channel.basic_get("celery") for _ in range(6)]:
            message.settle("lost")
    site.worker("prefork", "--autoscale=2,1" if way == "autoscale" else "--concurrency=2")
    wait_until(lambda: len(site.runs()) == 2)
    assert site.figures().held == 2
    if way == "autoscale":
        site.app.control.autoscale(3, 1)
    else:
        site.app.control.pool_grow(1)
    site.wait_for(held=3, waiting=3)


def test_no_size_ends_a_worker_or_leaves_a_task_pending(open_site):
    site = open_site()
    app = site.app
    document = "x" * 5_000_000
    events = []
    with app.connection_for_read() as connection:
        receiver = app.events.Receiver(connection, handlers={"task-failed": events.append})
        with receiver.consumer_context(wakeup=False) as (listening, _, _):
            flags = ("-E", "--loglevel=CRITICAL")
            worker = site.worker("solo", *flags, result_extended=True, task_acks_late=False)
            assert isinstance(failure(site.send("inflate", len(document), True)), KeyError)
            while not events:
                listening.drain_events(timeout=TIMEOUT_SECONDS)
    assert "(shortened)" in events[0]["traceback"]
    with pytest.raises(TaskRevokedError):
        value(site.send("work", document, expires=0.001, countdown=0.1))
    assert isinstance(failure(site.send("misbehave", "rejects", document)), Reject)
    last = celery.chain(site.step("inflate", 9_000_000), app.signature("work"), app=app).delay()
    assert isinstance(failure(last), EncodeError)
    answered = {"reply": True, "limit": 1, "timeout": TIMEOUT_SECONDS}
    assert "cannot be sent" in str(app.control.broadcast("echo", {"length": 9_000_000}, **answered))
    assert value(site.send("work", "later", task_id="i" * 2000)) == "later"
    assert worker.poll() is None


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
