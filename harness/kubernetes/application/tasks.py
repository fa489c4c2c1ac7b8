"""The Celery application of the image `shop`. Its variables name the cluster."""

import json
import os
import time

from celery import Celery

app = Celery("tasks")
app.conf.broker_transport = "rafthttp.contrib.celery:Transport"
app.conf.task_acks_late = True
app.conf.task_reject_on_worker_lost = True


def report(event: str, name: str, error: str = "") -> None:
    """Write an event as one line to the container's log, which Celery does not redirect."""
    line = json.dumps({"event": event, "name": name, "time": time.time(), "error": error})
    os.write(1, f"{line}\n".encode())


@app.task(name="work", ignore_result=True)
def work(name: str) -> None:
    """Report that a task ran."""
    report("ran", name)
