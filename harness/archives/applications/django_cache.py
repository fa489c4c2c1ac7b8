"""Signed values and sessions in Django's cache, and two prefixes that are full."""

from datetime import UTC, datetime
from decimal import Decimal

from django.contrib.sessions.backends.cache import SessionStore
from django.core.cache import cache, caches

from harness.archives.applications.common import describe

HALVES = ("first", "second")
VALUES = {
    "object": {"price": Decimal("1.50"), "at": datetime(2020, 1, 2, tzinfo=UTC), "size": (1, 2)},
    "text": "größe",
    "large": "page " * 2000,
    "none": None,
    "count": 5,
}
SMALL_KEYS = ("early", "throttle_a", "template.cache.a")


def write(half):
    cache.set_many({f"{half}/{key}": value for key, value in VALUES.items()})
    cache.incr(f"{half}/count", 2)
    cache.set(f"{half}/text", "of another version", timeout=None, version=2)
    session = SessionStore()
    session["user"] = half
    session.create()
    cache.set(f"{half}/session", session.session_key)
    for alias in ("one", "two"):
        for key in SMALL_KEYS:
            caches[alias].set(f"{key}/{half}", key)
        for number in range(4):
            caches[alias].set(f"{number}/{half}", bytes(30_000))
        caches[alias].set(f"late/{half}", 1)


def read():
    found = {}
    for half in HALVES:
        values = cache.get_many([f"{half}/{key}" for key in VALUES])
        found[half] = {
            "values": describe(dict(sorted(values.items()))),
            "version 2": cache.get(f"{half}/text", version=2),
            "session": SessionStore(cache.get(f"{half}/session")).load(),
        }
    return found | read_full_prefixes()


def read_full_prefixes():
    keys = [f"{key}/{half}" for key in (*SMALL_KEYS, *range(4), "late") for half in HALVES]
    return {alias: sorted(caches[alias].get_many(keys)) for alias in ("one", "two")}


def finish():
    caches["one"].clear()
    return read_full_prefixes() | {"count": cache.incr("first/count")}
