"""The pages for developers state the defaults and limits of the code, in whatever words."""

import inspect
import re

import pytest

from harness.pages import ROOT
from rafthttp import Node
from rafthttp.client import client
from rafthttp.contrib import outages
from rafthttp.contrib.celery import settings as celery
from rafthttp.contrib.channels.config import DEFAULTS as CHANNELS
from rafthttp.contrib.django import tasks_backend, tasks_worker
from rafthttp.features.cache import records as cache
from rafthttp.features.jobs.jobs import Jobs
from rafthttp.features.jobs.runner import pause_after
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

SECONDS = "(s|seconds)"

QUANTITIES = [
    ("start/fastapi", default(Node.__init__, "timeout"), SECONDS),
    ("start/celery", celery._BROKER_DEFAULTS["consumer_ttl"], SECONDS),
    ("state/clients", client._TIMEOUT_SECONDS, SECONDS),
    ("state/errors", client._TIMEOUT_SECONDS, SECONDS),
    ("state/errors", OUTAGE_SECONDS, SECONDS),
    ("state/errors", sessions.KEY_TTL_NS / HOUR_NS, "hours"),
    ("state/errors", sessions.KEY_TTL_NS_MIN / MINUTE_NS, "minutes"),
    ("state/errors", sessions.KEYS_SIZE_BYTES_MAX / MIB, "MiB"),
    ("state/errors", answers.ANSWER_SIZE_BYTES_MAX / KIB, "KiB"),
    ("features/locks", default(Node.lock, "ttl"), SECONDS),
    ("features/jobs", JOB_TTL, SECONDS),
    ("features/jobs", pause_after(100), SECONDS),
    ("features/tasks", WORKER_TTL, SECONDS),
    ("features/tasks", sum(map(pause_after, range(1, ATTEMPTS))), SECONDS),
    ("features/broadcasts", ring.BROADCASTS_MAX, "broadcasts"),
    ("features/broadcasts", ring.SIZE_BYTES_MAX / MIB, "MiB"),
    ("redis/cache", cache.VALUE_SIZE_BYTES_MAX / MIB, "MiB"),
    ("redis/cache", NAMESPACE_MIB, "MiB"),
    ("redis/celery", NAMESPACE_MIB, "MiB"),
    ("redis/django-tasks", default(tasks_worker.DjangoWorker, "ttl"), SECONDS),
    ("redis/django-tasks", tasks_backend._DEFAULT_RESULT_TTL_SECONDS / 3600, "hours"),
]
OPTIONS = [
    ("features/tasks", "attempts", ATTEMPTS),
    ("features/tasks", "concurrency", default(TaskRegistry.__call__, "concurrency")),
    ("redis/channels", "capacity", CHANNELS["capacity"]),
    ("redis/channels", "expiry", CHANNELS["expiry"]),
]


def read(page):
    return (ROOT / f"docs/{page}.md").read_text("utf-8")


def pattern_of(number):
    """Match the whole number, so that 4 is found neither in 64 nor in 0.4."""
    return rf"(?<![\d.,]){re.escape(f'{number:,g}')}(?![.,]?\d)"


@pytest.mark.parametrize(("page", "number", "unit"), QUANTITIES)
def test_a_page_has_the_quantity_of_the_code(page, number, unit):
    assert re.search(rf"{pattern_of(number)} {unit}\b", read(page))


@pytest.mark.parametrize(("page", "option", "number"), OPTIONS)
def test_a_page_has_the_default_of_an_option_in_a_line_that_names_it(page, option, number):
    assert re.search(rf"`{option}`.*{pattern_of(number)}", read(page))
