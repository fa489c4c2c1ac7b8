"""Revokes delayed tasks of Celery while no worker runs, so that only the cluster knows of it.

`send NAME` sends two tasks, and revokes one. `check NAME ...` checks that a worker discards those,
and that the others wait until they are revoked, too.
"""

import os
import sys

from celery import Celery
from celery.contrib.testing.worker import start_worker

import rafthttp.contrib.celery  # noqa: F401 - registers the URL

TIMEOUT = 60
MONTH = 30 * 86400

app = Celery(broker=os.environ["BROKER"], backend=os.environ["BROKER"], fixups=[])


@app.task(name="remind")
def remind():
    pass


def send(name):
    remind.apply_async(task_id=f"{name}-waiting", countdown=MONTH)
    remind.apply_async(task_id=f"{name}-revoked", countdown=MONTH).revoke()


def check_discarded(result):
    result.get(TIMEOUT, propagate=False)
    assert result.state == "REVOKED"


def check(*names):
    with start_worker(app, perform_ping_check=False, shutdown_timeout=TIMEOUT):
        for name in names:
            check_discarded(app.AsyncResult(f"{name}-revoked"))
            waiting = app.AsyncResult(f"{name}-waiting")
            assert waiting.state == "PENDING"
            app.control.revoke(waiting.id, destination=["no-worker@test"])
            check_discarded(waiting)


action = {"send": send, "check": check}[sys.argv[1]]
action(*sys.argv[2:])
