"""Try every order of two changes of a `cached_db` session, each with and without the cluster.

Run it as a program, because it sets Django up. It prints the number of orders.
"""

import itertools
import logging
from contextlib import nullcontext
from unittest.mock import patch

import django
from django.conf import settings
from django.contrib.sessions.backends.cached_db import SessionStore
from django.core.cache import caches
from django.core.management import call_command

from rafthttp import TimedOutError
from rafthttp.contrib.outages import Outage

BACKEND = {"BACKEND": "rafthttp.contrib.django.MemoryCache"}


def cluster(is_up):
    """Return a block in which calls are answered, or fail at once."""
    failing = patch.object(Outage, "raise_if_known", side_effect=TimedOutError("no leader"))
    return nullcontext() if is_up else failing


def change(step, key, number):
    """Do what Django's views and its middleware do, and return the browser's next cookie."""
    session = SessionStore(key)
    if step == "logout":
        session.flush()
        return None
    if step != "change":
        session.cycle_key()
    if step != "cycle_key":
        session["user" if step == "login" else "cart"] = number
    session.save()
    return session.session_key


def try_order(order):
    """Check after each change that the cookie has all data, and no earlier cookie has any."""
    first = SessionStore()
    first["user"] = "ann"
    first.save()
    key, expected, ended = first.session_key, {"user": "ann"}, set()
    caches["plain"].set(first.cache_key, expected)  # by a host that lacks the option
    for number, (step, is_up) in enumerate(order):
        with cluster(is_up):
            before, key = key, change(step, key, number)
        if before not in (None, key):
            ended.add(before)
        added = {"login": {"user": number}, "change": {"cart": number}}.get(step, {})
        expected = {} if step == "logout" else expected | added
        if number == 0 and is_up:
            assert not caches["plain"].has_key(first.cache_key), order
        for is_back in (False, True):
            with cluster(is_back):
                assert dict(SessionStore(key).items()) == expected, order
                for old in ended:
                    assert SessionStore(old).load() == {}, order
                    assert not SessionStore().exists(old), order


if __name__ == "__main__":
    settings.configure(
        SECRET_KEY="only for tests",  # noqa: S106 - no real secret
        INSTALLED_APPS=["django.contrib.sessions"],
        DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}},
        CACHES={"default": BACKEND | {"OPTIONS": {"IGNORE_EXCEPTIONS": True}}, "plain": BACKEND},
        SESSION_ENGINE="django.contrib.sessions.backends.cached_db",
    )
    django.setup()
    logging.disable(logging.WARNING)
    call_command("migrate", verbosity=0)
    steps = itertools.product(("login", "change", "cycle_key", "logout"), (True, False))
    orders = list(itertools.product(steps, repeat=2))
    for one in orders:
        try_order(one)
    print(len(orders))
