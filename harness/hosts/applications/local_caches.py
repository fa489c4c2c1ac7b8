"""The caches of the `local_` applications, which `harness.hosts.local_reads` calls.

Each web application has these routes:

    POST /calls/CACHE  makes the calls in the body; see `perform`
    GET  /metrics      those of the host's member

With LOCAL_READS=0, the adapters get their switch. With REFRESH_AFTER, all caches get that option.
Otherwise they have their defaults.
"""

import functools
import json
import os
import threading
import time

from django.conf import settings
from django.core.cache import cache
from shared import node

from rafthttp import Client, RaftError
from rafthttp.contrib.cachelib import Cache

SECRET_KEY = "only for tests"
SWITCH = {"local_reads": False} if os.environ.get("LOCAL_READS") == "0" else {}
REFRESH_AFTER = os.environ.get("REFRESH_AFTER")
REFRESH = {"refresh_after": float(REFRESH_AFTER)} if REFRESH_AFTER else {}
ARGUMENTS = REFRESH | SWITCH
OPTIONS = {name.upper(): value for name, value in ARGUMENTS.items()}

settings.configure(
    ALLOWED_HOSTS=["127.0.0.1"],
    AUTHENTICATION_BACKENDS=["local_urls.Users"],
    CACHES={"default": {"BACKEND": "rafthttp.contrib.django.Cache", "OPTIONS": OPTIONS}},
    INSTALLED_APPS=["django.contrib.auth", "django.contrib.contenttypes"],
    MIDDLEWARE=[
        "django.contrib.sessions.middleware.SessionMiddleware",
        "django.contrib.auth.middleware.AuthenticationMiddleware",
    ],
    ROOT_URLCONF="local_urls",
    SECRET_KEY=SECRET_KEY,
    SESSION_ENGINE="django.contrib.sessions.backends.cache",
    SESSION_SAVE_EVERY_REQUEST=bool(REFRESH),
)


CACHES = {
    "django": lambda: cache,
    "cachelib": functools.cache(lambda: Cache(SECRET_KEY, **ARGUMENTS)),
    "client": functools.cache(
        lambda: Client(node).cache.namespace("own", local_reads=True, **REFRESH)
    ),
}

this_thread = threading.local()


def note_writes():
    """Let `call` see whether a `set` was left out."""
    from rafthttp.features.cache.pending_writes import PendingWrites

    begin_write = PendingWrites.begin

    def note_write(pending, change):
        this_thread.has_written = True
        return begin_write(pending, change)

    PendingWrites.begin = note_write


if REFRESH:
    note_writes()


def call(target, method, arguments):
    """Return the result of a call. That of `set` is whether it has sent a write."""
    this_thread.has_written = not REFRESH
    result = getattr(target, method)(*arguments)
    return this_thread.has_written if method == "set" else result


def perform(name, body):
    """Make calls until one fails, and return the result, the start and the end of each.

    The body has a pause in seconds, and a list of calls such as `["get", KEY]`. A failed call has
    its error as the result, and no end.
    """
    pause, calls = json.loads(body)
    target, outcomes = CACHES[name](), []
    for method, *arguments in calls:
        time.sleep(pause)
        called = time.monotonic()  # one clock for all processes of a machine
        try:
            outcomes.append((call(target, method, arguments), called, time.monotonic()))
        except RaftError as error:
            return [*outcomes, (repr(error), called, None)]
    return outcomes
