"""The guides about building state the defaults and limits of the code."""

import inspect

import pytest

from harness.pages import ROOT
from rafthttp import Node
from rafthttp.client import client
from rafthttp.contrib import outages
from rafthttp.contrib.channels.config import DEFAULTS as CHANNELS
from rafthttp.contrib.django import tasks_backend, tasks_worker
from rafthttp.features.cache import records as cache
from rafthttp.features.jobs.jobs import Jobs
from rafthttp.features.jobs.runner import pause_after
from rafthttp.features.jobs.task_settings import STOP_SECONDS
from rafthttp.features.queues import ring
from rafthttp.features.queues.consumer import QueueConsumer
from rafthttp.features.queues.tasks import TaskRegistry
from rafthttp.state.sessions import answers
from rafthttp.state.sessions import table as sessions

KIB = 1024
MIB = 1024 * KIB
MINUTE_NS = 60 * 10**9
HOUR_NS = 60 * MINUTE_NS


def default(function, parameter):
    return inspect.signature(function).parameters[parameter].default


ATTEMPTS = default(TaskRegistry.__call__, "attempts")
JOB_TTL = default(Jobs.__call__, "ttl")
WORKER_TTL = default(QueueConsumer, "ttl")
NAMESPACE_MIB = cache.SIZE_BYTES_DEFAULT / MIB
OUTAGE_SECONDS = outages._SUSPECT_SECONDS + outages._PROBE_SECONDS

FIGURES = [
    ("broadcast", "more than {} broadcasts", ring.BROADCASTS_MAX),
    ("broadcast", "or {} MiB behind", ring.SIZE_BYTES_MAX / MIB),
    ("choose-background-work", "gets {} seconds to finish", STOP_SECONDS),
    ("choose-background-work", "its `ttl`, {} seconds", JOB_TTL),
    ("choose-background-work", "after about {} seconds", WORKER_TTL),
    ("coming-from-redis", "limited to {} MiB", cache.VALUE_SIZE_BYTES_MAX / MIB),
    ("coming-from-redis", "share {} MiB", NAMESPACE_MIB),
    ("retry-safely", "a key for {} hours", sessions.KEY_TTL_NS / HOUR_NS),
    ("retry-safely", "never within {} minutes", sessions.KEY_TTL_NS_MIN / MINUTE_NS),
    ("retry-safely", "limit of {} MiB", sessions.KEYS_SIZE_BYTES_MAX / MIB),
    ("retry-safely", "over {} KiB", answers.ANSWER_SIZE_BYTES_MAX / KIB),
    ("run-a-job", "after about {} seconds", JOB_TTL),
    ("run-a-job", "`ttl`, {} seconds by default", JOB_TTL),
    ("run-a-job", "doubles from {} to", pause_after(1)),
    ("run-a-job", "to {} seconds", pause_after(100)),
    ("run-a-task", "| `attempts` | {} |", ATTEMPTS),
    ("run-a-task", "| `concurrency` | {} |", default(TaskRegistry.__call__, "concurrency")),
    ("run-a-task", "over in about {} seconds", sum(map(pause_after, range(1, ATTEMPTS)))),
    ("run-a-task", "again after about {} seconds", WORKER_TTL),
    ("run-a-task", "only {} seconds", STOP_SECONDS),
    ("take-a-lock", "seconds, by default {}.", default(Node.lock, "ttl")),
    ("use-a-client", "`timeout`, {} seconds", client._TIMEOUT_SECONDS),
    ("use-a-database", "up to {} hours", sessions.KEY_TTL_NS / HOUR_NS),
    ("use-celery", "is {} MiB by default", NAMESPACE_MIB),
    ("use-channels", "within {} seconds", client._TIMEOUT_SECONDS),
    ("use-channels", "`capacity` ({} messages", CHANNELS["capacity"]),
    ("use-channels", "`expiry` ({} seconds", CHANNELS["expiry"]),
    ("use-django-tasks", "after about {} seconds", default(tasks_worker.DjangoWorker, "ttl")),
    ("use-django-tasks", "for {} hours", tasks_backend._DEFAULT_RESULT_TTL_SECONDS / 3600),
    ("use-django-tasks", "exceed {} MiB", NAMESPACE_MIB),
    ("use-the-cache", "fail after about {} seconds", OUTAGE_SECONDS),
    ("use-the-cache", "limit, {} MiB by default", NAMESPACE_MIB),
    ("write-a-daemon", "takes about {} seconds", JOB_TTL),
]


@pytest.mark.parametrize(("guide", "phrase", "number"), FIGURES)
def test_a_guide_has_the_number_of_the_code(guide, phrase, number):
    text = (ROOT / "docs/how-to/building" / f"{guide}.md").read_text("utf-8")
    assert phrase.format(f"{number:,g}") in text
