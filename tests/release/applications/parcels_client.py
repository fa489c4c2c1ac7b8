"""Sends or runs the tasks of `parcels.py`. Its arguments are an action, and JSON for that."""

import json
import sys

from celery.contrib.testing.worker import start_worker
from django.core.management import call_command
from parcels import TIMEOUT, app, ship_with_celery, ship_with_django


def send(queue, texts):
    """Sends both tasks for each text, and returns their ids."""
    ids = {}
    for text in texts:
        ids[text] = [
            ship_with_celery.apply_async((queue, text), queue=queue).id,
            ship_with_django.using(queue_name=queue).enqueue(queue, text).id,
        ]
    return ids


def read(ids):
    """Returns the values of both tasks for each text, or their states if they have none."""
    results = {}
    for text, (celery_id, django_id) in ids.items():
        of_celery = app.AsyncResult(celery_id)
        of_django = ship_with_django.get_result(django_id)
        results[text] = [
            of_celery.result if of_celery.successful() else of_celery.state,
            of_django.return_value if of_django.status == "SUCCESSFUL" else of_django.status,
        ]
    return results


def work(queue):
    """Runs both workers until SIGTERM."""
    with start_worker(
        app,
        queues=[queue],
        pool="threads",
        concurrency=2,
        perform_ping_check=False,
        shutdown_timeout=TIMEOUT,
    ):
        call_command("rafthttp_worker", queue=[queue], concurrency=2, ttl=TIMEOUT)


action = {"send": send, "read": read, "work": work}[sys.argv[1]]
print(json.dumps(action(**json.loads(sys.argv[2]))))
