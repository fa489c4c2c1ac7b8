"""The same task for Celery and for Django. Each run adds a line to a file in `$PARCELS`."""

import os
import time
from pathlib import Path

import django
from celery import Celery
from django.conf import settings
from django.tasks import task

import rafthttp.contrib.celery  # noqa: F401 - registers the URL

DIRECTORY = Path(os.environ["PARCELS"])
TIMEOUT = 60

settings.configure(
    INSTALLED_APPS=["rafthttp.contrib.django"],
    TASKS={
        "default": {
            "BACKEND": "rafthttp.contrib.django.Tasks",
            "QUEUES": [],
            "OPTIONS": {"CALL_TIMEOUT": TIMEOUT},
        }
    },
    USE_TZ=True,
)
django.setup()

app = Celery(broker="rafthttp://", backend="rafthttp://", fixups=[])
app.conf.task_acks_late = True
app.conf.broker_transport_options = {"consumer_ttl": TIMEOUT, "timeout": TIMEOUT}
app.conf.result_backend_transport_options = {"timeout": TIMEOUT}


def ship(queue, text):
    with (DIRECTORY / "runs").open("a") as runs:
        runs.write(f"{queue}: {text}\n")
    while text == "slow" and not (DIRECTORY / "finish").exists():
        time.sleep(0.1)
    return f"shipped {text}"


@app.task
def ship_with_celery(queue, text):
    return ship(f"celery/{queue}", text)


@task
def ship_with_django(queue, text):
    return ship(f"django/{queue}", text)
