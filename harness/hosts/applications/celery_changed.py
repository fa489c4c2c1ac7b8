"""Breaks a part of the adapter, as a release of Celery could. The setting `broken` names it."""

import json
import os

from billiard.process import current_process
from celery.worker.consumer import Mingle
from celery.worker.request import Request

from rafthttp.contrib.celery import task_runs


def fail(*_: object) -> None:
    """Stand for a function that no longer works."""
    raise TypeError("Celery has changed")


def break_tasks() -> None:
    """Let the preparation of the tasks fail in this process."""
    task_runs.mark_fan_out = fail


match json.loads(os.environ["CELERY_SETTINGS"])["broken"]:
    case "mingle":
        Mingle.compatible_transports = frozenset(Mingle.compatible_transports)
    case "request":
        del Request.on_timeout
    case "tasks":
        break_tasks()
    case "pool" if current_process().name == "MainProcess":
        os.register_at_fork(after_in_child=break_tasks)
    case "pool":
        break_tasks()
    case "run":
        task_runs.continuing = fail
