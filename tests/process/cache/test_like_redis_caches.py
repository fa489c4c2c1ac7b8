"""The same calls of Django's cache, cachelib and Flask-Caching, on a real Redis and on a member.

Each call starts from the same keys. Its result and the keys that it leaves must be equal on both
sides, and it must need no more round trips here. Otherwise the case states the difference, and the
manual's table must name the method.
"""

import inspect
import math
import random
from collections.abc import Callable
from contextlib import closing
from dataclasses import dataclass, field, replace
from datetime import timedelta
from decimal import Decimal
from pathlib import Path
from typing import Any, NamedTuple
from uuid import UUID

import cachelib
import flask_caching
import pytest
import redis
from asgiref.sync import async_to_sync
from django.conf import UserSettingsHolder, global_settings, settings
from django.core.cache.backends.redis import RedisCache
from flask import Flask

from harness.like_redis.redis_server import count_round_trips, list_public_methods
from rafthttp import Client, Node
from rafthttp.contrib import cachelib as our_cachelib
from rafthttp.contrib import clients
from rafthttp.contrib import django as our_django

pytestmark = pytest.mark.filterwarnings("ignore::django.core.cache.CacheKeyWarning")

MANUAL = Path(__file__).parents[3] / "docs/redis/cache.md"
HOUR = 3600
VALUES = [None, True, 0, -(2**63), 2**70, 1.5, "", "7", b"\xff", (1, [2]), {"a": {1}}, Decimal(1)]
KEYS = ["", "a b\n*", "ключ", "k" * 2000, 7, UUID(int=1), b"bytes"]


class Difference(NamedTuple):
    with_redis: Any
    here: Any


class Stored(NamedTuple):
    value: Any
    hours_left: float


@dataclass(frozen=True)
class Case:
    method: str
    arguments: tuple
    keywords: dict
    differences: dict = field(default_factory=dict)

    def differs(self, aspect, with_redis, here):
        """Expect a difference in the "result", the "round trips", or the key with this name."""
        return replace(self, differences={**self.differences, aspect: Difference(with_redis, here)})


def call(method, *arguments, **keywords):
    return Case(method, arguments, keywords)


class Side(NamedTuple):
    """A cache, a function that reads the ttl of a key, and the timeout that means for ever."""

    cache: Any
    read_ttl: Callable[[str], float | None]
    for_ever: int | None


DJANGO_CASES = [
    call("get", "text"),
    call("get", "new"),
    call("get", key="text", default=[], version=2),
    call("set", "new", [1]),
    call("set", key="text", value=1, timeout=HOUR, version=2),
    *(call("set", "text", 1, timeout) for timeout in (None, 0, -1, HOUR, HOUR + 0.5, str(HOUR))),
    call("set", "new", 1, timedelta(hours=1))
    .differs("result", TypeError, None)
    .differs("new", None, Stored(1, 1))
    .differs("round trips", 0, 1),
    call("set", "new", (number for number in ())),
    call("add", "text", 1),
    call("add", "new", 1, 0),
    call("add", key="new", value=1, timeout=None, version=1),
    call("get_or_set", "text", 1),
    call("get_or_set", "new", None),
    call("get_or_set", "new", 1, 0),
    call("get_or_set", key="new", default=list, timeout=HOUR, version=1),
    call("has_key", "text"),
    call("has_key", key="text", version=2),
    call("touch", key="new", timeout=HOUR, version=1),
    *(call("touch", "text", timeout).differs("round trips", 1, 2) for timeout in (None, 0, HOUR)),
    call("touch", "lasting", None).differs("result", False, True).differs("round trips", 1, 2),
    call("delete", "text"),
    call("delete", key="text", version=2),
    call("get_many", ["number", "new", "text", "number"]),
    call("get_many", keys=range(500), version=1),
    call("get_many", ()),
    call("set_many", {"text": None, "new": 2}),
    call("set_many", {"text": 1}, 0),
    call("set_many", data=dict.fromkeys(range(50)), timeout=None, version=1),
    call("set_many", {}),
    call("delete_many", keys={"text", "new"}, version=1),
    call("delete_many", []),
    call("incr", "new"),
    call("incr", key="lasting", delta=-3, version=1),
    call("incr", "number"),
    call("decr", "new"),
    call("decr", key="number", delta=9, version=1),
    call("incr_version", "new"),
    call("incr_version", key="text", delta=2, version=1),
    call("decr_version", "text"),
    call("clear").differs("round trips", 1, 4),
    call("close"),
]
DJANGO_ASYNC_CASES = [replace(case, method=f"a{case.method}") for case in DJANGO_CASES]
DJANGO_BLOCKING_CASES = [
    call("__contains__", "text"),
    call("set_many", None),
    call("delete_many", None),
    call("incr", "text").differs("result", redis.ResponseError, TypeError),
    call("incr", "number", 1.5).differs("result", redis.ResponseError, TypeError),
    call("incr", "number", 2**63 - 1).differs("result", redis.ResponseError, OverflowError),
    call("incr", "number", "2")
    .differs("result", 7, TypeError)
    .differs("number", Stored(7, 2), Stored(5, 2)),
    call("make_key", 7, version=2),
    call("make_and_validate_key", "a b"),
    call("validate_key", "a"),
    call("get_backend_timeout", None),
    call("get_backend_timeout", -1),
    call("get_backend_timeout", 0.5).differs("result", 0, 0.5),
]

SHARED_CASES = [
    call("get", key="text"),
    call("get", "new"),
    call("get_many", "number", "new", "text", "number"),
    call("get_many", *range(500)),
    call("get_many"),
    call("get_dict", "text", "new"),
    call("has", key="text"),
    call("has", "new"),
    *(
        call("set", key="text", value=1, timeout=timeout)
        for timeout in (None, 0, HOUR, timedelta(hours=1), timedelta(0))
    ),
    call("set", "text", 1, -5)
    .differs("result", redis.ResponseError, True)
    .differs("text", Stored("a", 2), None),
    call("add", key="new", value=[1], timeout=HOUR),
    call("add", "new", 1, 0),
    call("add", "text", 1),
    call("set_many", mapping={"text": None, "new": 2, 7: 7}, timeout=HOUR),
    call("set_many", {}),
    call("delete", key="text"),
    call("delete", "new"),
    call("delete_many", "text", "new", "text"),
    call("delete_many"),
    call("unlink", "text", "new", "text"),
    call("unlink"),
    call("inc", "number"),
    call("inc", key="lasting", delta=-3),
    call("inc", "text").differs("result", redis.ResponseError, TypeError),
    call("dec", key="number", delta=9),
    call("clear"),
]
CACHELIB_CASES = [
    *SHARED_CASES,
    call("set", "text", 1, -1).differs("text", Stored(1, math.inf), None),
    call("inc", "new").differs("new", Stored(1, math.inf), Stored(1, 3)),
    call("dec", "new").differs("new", Stored(-1, math.inf), Stored(-1, 3)),
]
FLASK_CASES = [*SHARED_CASES, call("set", "text", 1, -1), call("inc", "new"), call("dec", "new")]

CASES = {
    "Django's cache": [*DJANGO_CASES, *DJANGO_ASYNC_CASES, *DJANGO_BLOCKING_CASES],
    "cachelib": CACHELIB_CASES,
    "Flask-Caching": FLASK_CASES,
}


@pytest.fixture(params=CASES)
def adapter(request):
    return request.param


@pytest.fixture
def django_settings():
    before = settings._wrapped
    settings._wrapped = UserSettingsHolder(global_settings)
    settings.SECRET_KEY = "secret"
    yield
    settings._wrapped = before


@pytest.fixture
def sides(adapter, redis_url, own_adapters, django_settings, monkeypatch):
    """An adapter's side with Redis, and its side here. Every read here asks the member."""
    with Node() as node, Client(node) as client, closing(redis.from_url(redis_url)) as server:
        monkeypatch.setattr(clients, "find_members", lambda *_: node)
        url = "rafthttp://?local_reads=false"
        prefix = "shop:"
        namespace = client.cache.namespace("cachelib")
        for_ever = 0
        if adapter == "Django's cache":
            theirs = RedisCache(redis_url, {"TIMEOUT": 3 * HOUR})
            ours = our_django.Cache(url, {"TIMEOUT": 3 * HOUR})
            prefix = ":1:"
            namespace = client.cache.namespace("django/other")
            for_ever = None
            monkeypatch.setattr(
                redis.ConnectionPool, "from_url", lambda *_, **__: server.connection_pool
            )
        elif adapter == "cachelib":
            options = {"default_timeout": 3 * HOUR, "key_prefix": lambda: prefix}
            theirs = cachelib.RedisCache(server, **options)
            ours = our_cachelib.Cache("secret", members=url, **options)
        else:
            theirs = create_flask_cache("RedisCache", prefix, CACHE_REDIS_HOST=server)
            ours = create_flask_cache(
                "rafthttp.contrib.flask_caching.Cache", prefix, CACHE_REDIS_URL=url
            )

        def read_redis_ttl(key):
            seconds = server.ttl(prefix + key)
            return {-2: None, -1: math.inf}.get(seconds, seconds)

        yield (
            Side(theirs, read_redis_ttl, for_ever),
            Side(ours, lambda key: namespace.ttl(prefix + key), for_ever),
        )


def create_flask_cache(cache_type, prefix, **config):
    app = Flask("shop")
    app.secret_key = "secret"
    config.update(CACHE_TYPE=cache_type, CACHE_KEY_PREFIX=prefix, CACHE_DEFAULT_TIMEOUT=3 * HOUR)
    return flask_caching.Cache(app, config=config).cache


def make_call(cache, case):
    """Return the result of a call, or the class of its exception."""
    method = getattr(cache, case.method)
    if inspect.iscoroutinefunction(method):
        method = async_to_sync(method)
    try:
        return method(*case.arguments, **case.keywords)
    except (TypeError, ValueError, OverflowError, redis.ResponseError) as error:
        return type(error)


def read_stored(side, key):
    seconds = side.read_ttl(key)
    if seconds is None:
        return None
    return Stored(side.cache.get(key), seconds if math.isinf(seconds) else round(seconds / HOUR))


def observe_call(side, case):
    """Make a call on fresh keys, and return its result, its round trips and what it has left."""
    side.cache.clear()
    side.cache.set_many({"text": "a", "number": 5}, 2 * HOUR)
    side.cache.set("lasting", 1, side.for_ever)
    with count_round_trips() as round_trips:
        result = make_call(side.cache, case)
    stored = {key: read_stored(side, key) for key in ("text", "number", "lasting", "new")}
    return {"result": result, "round trips": round_trips.count, **stored}


def test_each_call_does_the_same_except_for_the_stated_differences(adapter, sides):
    unexpected = []
    for case in CASES[adapter]:
        with_redis, here = (observe_call(side, case) for side in sides)
        differences = {
            aspect: Difference(with_redis[aspect], here[aspect])
            for aspect in here
            if repr(with_redis[aspect]) != repr(here[aspect])  # so True differs from 1
        }
        if here["round trips"] < with_redis["round trips"]:
            del differences["round trips"]
        if differences != case.differences:
            unexpected.append(f"{case!r:.200}: {differences}")
    assert not unexpected, "\n".join(unexpected)


def test_keys_and_values_of_every_type_come_back_the_same(sides):
    generator = random.Random(0)
    for value in VALUES:
        for key in generator.sample(KEYS, len(KEYS)):
            change = generator.choice(
                [call("set", key, value), call("add", key, value), call("set_many", {key: value})]
            )
            for case in (change, call("get", key), call("delete", generator.choice(KEYS))):
                with_redis, here = (make_call(side.cache, case) for side in sides)
                assert repr(here) == repr(with_redis), case


@pytest.mark.gate
def test_clear_succeeds_on_an_empty_cache(adapter, sides):
    with_redis, here = (side.cache.clear() for side in sides)
    assert with_redis is (adapter == "Django's cache")
    assert here is True


@pytest.mark.gate
def test_the_cases_cover_every_public_method(adapter, sides):
    covered = {case.method for case in CASES[adapter]}
    covered.add("factory")  # Flask-Caching has created both sides with it
    assert list_public_methods(type(sides[0].cache)) - covered == set()


@pytest.mark.gate
def test_the_manual_names_each_method_that_differs(adapter):
    table = MANUAL.read_text("utf-8").partition("## Differences from Redis")[2]
    rows = [line.split("|") for line in table.splitlines() if line.startswith("|")]
    named = " ".join(row[2] for row in rows if adapter in row[1])
    for case in CASES[adapter]:
        if case.differences:
            assert f"`{case.method}`" in named or f"`{case.method.removeprefix('a')}`" in named
