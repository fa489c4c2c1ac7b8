"""Celery's messages and results, with a chord of which one part is done, and the runs of beat."""

from datetime import UTC, datetime

from celery import Celery, chord
from celery.contrib.testing.worker import start_worker
from celery.exceptions import Reject

import rafthttp.contrib.celery
from harness.archives.applications.common import ADDRESS, PARTS
from harness.waiting import TIMEOUT_SECONDS, wait_until

HALVES = ("first", "second")
NAMES = ("done", "failed", "early", "late", "chord", "waiting", "delayed", "revoked")
MONTH = 30 * 86400
URL = f"rafthttp://{ADDRESS}"

app = Celery(broker=URL, backend=URL, fixups=[])
app.conf.task_acks_late = True
app.conf.worker_hijack_root_logger = False
app.conf.broker_transport_options = {"timeout": TIMEOUT_SECONDS}
app.conf.result_backend_transport_options = {"timeout": TIMEOUT_SECONDS}


@app.task(name="echo")
def echo(value):
    return value


@app.task(name="fail")
def fail(half):
    raise KeyError(half)


@app.task(name="reject")
def reject():
    raise Reject("no such address", requeue=False)


def worker(queue):
    options = {"perform_ping_check": False, "shutdown_timeout": TIMEOUT_SECONDS}
    return start_worker(app, queues=[queue], **options)


def wait_for(half, *names):
    for name in names:
        app.AsyncResult(f"{half}-{name}").get(TIMEOUT_SECONDS, propagate=False, interval=0.02)


def run_beat(*halves):
    """Let beat send what is due, and return the last runs. A lost one would be due at once."""
    app.conf.beat_schedule = {
        half: {
            "task": "echo",
            "args": [half],
            "schedule": 86400,
            "last_run_at": datetime(2020, 1, 1, tzinfo=UTC),
            "options": {"queue": "daily"},
        }
        for half in halves
    }
    beat = rafthttp.contrib.celery.Scheduler(app)

    def have_run():
        beat.tick()
        return all(beat.schedule[half].last_run_at.year > 2020 for half in halves)

    wait_until(have_run, "beat has the last runs")
    beat.close()
    return {half: beat.schedule[half].last_run_at.isoformat() for half in halves}


def write(half):
    def signature(task, name, queue, *arguments):
        return task.s(*arguments).set(task_id=f"{half}-{name}", queue=queue)

    signature(reject, "rejected", "now").delay()
    parts = [signature(echo, "early", "now", "early"), signature(echo, "late", "later", "late")]
    chord(parts)(signature(echo, "chord", "later"))
    signature(echo, "done", "now", {"größe": [half, None]}).delay()
    signature(fail, "failed", "now", half).delay()
    signature(echo, "waiting", "later", half).delay()
    signature(echo, "delayed", "later", half).apply_async(countdown=MONTH)
    with worker("now"):
        wait_for(half, "early", "done", "failed")
    signature(echo, "revoked", "later", half).apply_async(countdown=MONTH).revoke()
    run_beat(*HALVES[: HALVES.index(half) + 1])


def read():
    results = (app.AsyncResult(f"{half}-{name}") for half in HALVES for name in NAMES)
    return {result.id: [result.state, repr(result.result)] for result in results}


def finish():
    with worker("later"):
        for half in HALVES:
            wait_for(half, "waiting", "chord")
            if "revocations" in PARTS:
                wait_for(half, "revoked")
                app.control.revoke(f"{half}-delayed", destination=["no-worker@test"])
                wait_for(half, "delayed")
    return read() | ({"beat": run_beat(*HALVES)} if "beat" in PARTS else {})
