"""Django's back end, with a real member in the event loop of the test."""

import asyncio
import importlib
import pickle
import random
import sys
import warnings
from contextlib import asynccontextmanager
from datetime import timedelta
from functools import partial

import pytest
from django.apps import apps
from django.conf import UserSettingsHolder, global_settings, settings
from django.contrib.sessions.backends.cache import SessionStore
from django.contrib.sessions.middleware import SessionMiddleware
from django.core.cache.backends.base import BaseCache, CacheKeyWarning
from django.core.cache.utils import make_template_fragment_key
from django.core.exceptions import ImproperlyConfigured
from django.http import HttpRequest, HttpResponse
from django.utils.asyncio import async_unsafe
from fastapi import FastAPI

from harness.servers.in_process import address_of, loopback_listener, served
from harness.suite.sizes import small_and_full
from rafthttp import ConfigError, EntryTooLargeError, Node, TimedOutError
from rafthttp.contrib.django import Cache, backend, plans, settings_checks
from rafthttp.features.cache.operations import Get
from rafthttp.raft.support.log_limit import BURST_LINES, LogLimit

pytestmark = pytest.mark.filterwarnings("ignore::django.core.cache.CacheKeyWarning")

SESSION = "django.contrib.sessions.cachek3y5ecret"
DB_SESSION = "django.contrib.sessions.cached_dbk3y5ecret"
PAGE = "views.decorators.cache.cache_page..GET.1"
TOO_LARGE = bytes(4 << 20)


@pytest.fixture(autouse=True)
def project(monkeypatch):
    """Give a test its own settings and limit for warnings."""
    before, settings._wrapped = settings._wrapped, UserSettingsHolder(global_settings)
    settings.SECRET_KEY = "first"
    monkeypatch.setattr(plans, "_log_limit", LogLimit(lines_max=BURST_LINES))
    yield
    settings._wrapped = before


@asynccontextmanager
async def lone_node():
    listener = loopback_listener()
    node = Node(address=address_of(listener))
    async with served(node.mount(FastAPI()), listener):
        yield node


def cache_of(node, **params):
    return Cache(node.address, params)


def spy_on(cache, monkeypatch, before):
    """Call `before` with each request of a back end."""

    def spying(send, request):
        before(request)
        return send(request)

    for handle in (cache._cluster.blocking, cache._cluster.on_loop):
        monkeypatch.setattr(handle, "_send", partial(spying, handle._send))


async def call_in_either_form(rng, cache, name, *args, **kwargs):
    if rng.random() < 0.5:
        return await getattr(cache, f"a{name}")(*args, **kwargs)
    return await asyncio.to_thread(getattr(cache, name), *args, **kwargs)


@async_unsafe
def query():
    return "rows"


class LikeQuerySet:
    @async_unsafe
    def __reduce__(self):
        return query, ()


class Trap:
    def __reduce__(self):
        return pytest.fail, ("an untrusted value was unpickled",)


async def test_a_local_read_has_the_rules_of_any_other(tmp_path, monkeypatch):
    async with Node(data_dir=tmp_path) as node:
        cache, sent = Cache("", {}), []
        spy_on(cache, monkeypatch, sent.append)

        async def read_locally(key):
            while True:
                sent.clear()
                both = [await asyncio.to_thread(cache.get, key, "no"), await cache.aget(key, "no")]
                if not sent:
                    return both

        for key, value in ((SESSION, {"a": 1}), (PAGE, None), (DB_SESSION, 0), ("é" * 2000, "")):
            assert await read_locally(key) == ["no"] * 2
            await cache.aset(key, value)
            assert await read_locally(key) == [value] * 2
        await cache.aset("trap", Trap())
        settings.SECRET_KEY = "second"
        assert await read_locally("trap") == await read_locally(SESSION) == ["no"] * 2
        settings.SECRET_KEY_FALLBACKS = ["first"]
        assert await read_locally(SESSION) == [{"a": 1}] * 2

        ignoring = Cache("", {"OPTIONS": {"IGNORE_EXCEPTIONS": True}})
        assert await asyncio.to_thread(ignoring.get, DB_SESSION) is None
        await asyncio.to_thread(Cache("", {"OPTIONS": {"LOCAL_READS": False}}).get, SESSION)
        await asyncio.to_thread(cache.get, "rl:1")
        assert [type(one.operation) for one in sent] == [Get, Get]
        assert "django/counters" not in node.process.typed.cluster.state.shared_namespaces


async def test_a_session_that_cannot_be_asked_for_does_not_count_as_missing(monkeypatch):
    async with Node():
        with pytest.raises(RuntimeError, match="would block"):
            Cache("", {}).get("other")
        unread = Cache("", {}).get(SESSION)
        with pytest.raises(RuntimeError, match="would block"):
            unread["user"]
    monkeypatch.setenv("RAFTHTTP_ROLE", "unknown")
    unread = Cache("", {}).get(SESSION)
    with pytest.raises(ConfigError, match="RAFTHTTP_ROLE"):
        unread["user"]


@pytest.mark.parametrize("call_count", small_and_full(30, 200))
async def test_random_calls_in_both_forms_agree_with_a_dictionary(call_count):
    rng, model = random.Random(1), {}
    keys = ["a", 7, "é", "\ud800", "x" * 2000, "x" * 2000 + "y", SESSION, PAGE, "rl:1"]
    values = [None, True, 0, -5, 1 << 63, 1.5, "7", b"7", {"a": [1]}]

    async with lone_node() as node:
        call = partial(call_in_either_form, rng, cache_of(node))
        for _ in range(call_count):
            key, value, version = rng.choice(keys), rng.choice(values), rng.choice([1, 2])
            at, timeout = (key, version), rng.choice([None, 60, 60.5, 0, -1])
            has, old = at in model, model.get(at)
            kept = {at: value} if timeout is None or timeout > 0 else {}
            match rng.randrange(9):
                case 0:
                    await call("set", key, value, timeout, version)
                    model.pop(at, None)
                    model |= kept
                case 1:
                    assert await call("add", key, value, timeout, version) is not has
                    model = kept | model
                case 2:
                    found = await call("get_or_set", key, partial(list, "v"), None, version)
                    assert found == model.setdefault(at, ["v"])
                case 3:
                    assert await call("touch", key, timeout, version) is has
                    if not kept:
                        model.pop(at, None)
                case 4:
                    assert await call("delete", key, version) is has
                    model.pop(at, None)
                case 5 if type(old) is int and old < 1 << 63:
                    model[at] -= 2
                    assert await call("decr", key, 2, version) == model[at]
                case 5:
                    with pytest.raises(TypeError if has else ValueError):
                        await call("incr", key, version=version)
                case 6 if has:
                    assert await call("incr_version", key, 3 - 2 * version, version) == 3 - version
                    model[key, 3 - version] = model.pop(at)
                case 7:
                    data = {one: rng.choice(values) for one in rng.sample(keys, 3)}
                    assert await call("set_many", data, version=version) == []
                    model |= {(one, version): data[one] for one in data}
                case 8:
                    await call("delete_many", iter(some := rng.sample(keys, 2)), version)
                    model = {k: v for k, v in model.items() if k[1] != version or k[0] not in some}
            assert await call("has_key", key, version) is (at in model)
            assert repr(await call("get", key, "none", version)) == repr(model.get(at, "none"))
        expected = {key: model[key, 1] for key in keys if (key, 1) in model}
        assert repr(await call("get_many", keys)) == repr(expected)


async def test_timeouts_become_the_ttl_of_the_key():
    async with lone_node() as node:
        cache, raw = cache_of(node, TIMEOUT=50), node.cache.namespace("django/other")
        await cache.aset("k", 1)
        await cache.aincr("k")
        assert 0 < await raw.ttl(":1:k") <= 50
        await cache.atouch("k", timedelta(hours=1))
        assert 3500 < await raw.ttl(":1:k") <= 3600
        await cache_of(node, TIMEOUT=None).aset("k", 1)
        assert await raw.ttl(":1:k") == float("inf")


@pytest.mark.slow
async def test_concurrent_calls_are_atomic_and_use_no_thread(monkeypatch):
    async with lone_node() as node:
        cache = cache_of(node)
        monkeypatch.setattr("django.core.cache.backends.base.sync_to_async", None)
        monkeypatch.setattr(plans, "sync_to_async", None)
        assert sum(await asyncio.gather(*(cache.aadd("n", 0) for _ in range(10)))) == 1
        counts = await asyncio.gather(*(cache.aincr("n") for _ in range(10)))
        assert sorted(counts) == list(range(1, 11))
        assert len(set(await asyncio.gather(*(cache.aget_or_set("o", n) for n in range(10))))) == 1


@pytest.mark.slow
async def test_a_value_whose_pickle_needs_the_database_works_in_the_async_forms():
    async with lone_node() as node:
        cache = cache_of(node)
        await cache.aset("a", LikeQuerySet())
        await cache.aadd("b", LikeQuerySet())
        await cache.aset_many({"c": LikeQuerySet()})
        assert await cache.aget("a") == "rows"
        assert await cache.aget_many(["b", "c"]) == {"b": "rows", "c": "rows"}


@pytest.mark.slow
async def test_a_flood_of_pages_evicts_no_other_kind_of_key():
    settings.RATELIMIT_CACHE_PREFIX = "limit/"
    kept = dict.fromkeys([SESSION, DB_SESSION, "throttle_anon_1", "limit/1", "mine"], 1)
    async with lone_node() as node:
        cache = cache_of(node, OPTIONS={"SIZE_MAX": "8KiB"}, KEY_FUNCTION=lambda k, *_: k[::-1])
        await cache.aset_many(kept)
        flood = [f"{PAGE}{n}" for n in range(40)]
        flood += [make_template_fragment_key("menu", [n]) for n in range(40)]
        assert await cache.aset_many(dict.fromkeys(flood, "page")) == []
        assert 0 < len(await cache.aget_many(flood)) < 40
        assert await cache.aget_many(kept) == kept
        spaces = node._typed.cluster.state.namespaces
        counts = [len(spaces[f"django/{kind}"].records) for kind in ("sessions", "counters")]
        assert counts == [2, 2]


@pytest.mark.slow
async def test_clear_spares_other_prefixes_namespaces_and_programs():
    data = dict.fromkeys([SESSION, PAGE, "rl:1", "mine"], 1)
    async with lone_node() as node:
        caches = [
            cache_of(node),
            cache_of(node, KEY_PREFIX="shop"),
            cache_of(node, KEY_PREFIX="long" * 100),
            cache_of(node, OPTIONS={"namespace": "default"}),
        ]
        await node.cache.set("mine", 1)
        for cache in caches:
            await cache.aset_many(data)
        for cache in caches:
            assert await cache.aget_many(data) == data
            await cache.aclear()
            assert await cache.aget_many(data) == {}
        assert await node.cache.get("mine") == 1


@pytest.mark.slow
async def test_only_plain_reads_of_pages_and_other_keys_are_stale(monkeypatch):
    async with lone_node() as node:
        cache, requests = cache_of(node, OPTIONS={"stale": True}), []
        spy_on(cache, monkeypatch, requests.append)
        await cache.aget_many([SESSION, DB_SESSION, "rl:1", "throttle_1", PAGE, "mine"])
        await cache.aget(SESSION)
        stale = {one.operation.namespace for one in requests if one.is_stale}
        assert stale == {"django/pages", "django/other"}
        requests.clear()
        await cache.aadd("mine", 1)
        await cache.atouch("mine")
        await cache.aincr_version("mine")
        await cache_of(node).aget("mine")
        assert not any(one.is_stale for one in requests)


@pytest.mark.slow
async def test_calls_for_many_keys_go_beyond_the_limits_of_one_call(monkeypatch):
    monkeypatch.setattr("rafthttp.features.cache.arguments.KEYS_MAX", 8)
    monkeypatch.setattr("rafthttp.contrib.plans.KEYS_MAX", 8)
    monkeypatch.setattr("rafthttp.features.cache.arguments.OPERATION_SIZE_BYTES_MAX", 5000)
    monkeypatch.setattr("rafthttp.features.cache.feature._ANSWER_SIZE_BYTES_MAX", 3000)
    data = {f"k{n}": bytes(1000) for n in range(20)}
    async with lone_node() as node:
        cache = cache_of(node)
        assert await cache.aset_many(data) == []
        assert await cache.aget_many(data) == data
        await cache.adelete_many(data)
        assert await cache.aget_many(data) == {}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("value", "size_max"), [(TOO_LARGE, None), (bytes(9000), 8000)], ids=[0, 1]
)
async def test_a_value_that_is_too_large_is_not_cached_but_a_session_fails(value, size_max, caplog):
    async with lone_node() as node:
        cache = cache_of(node, OPTIONS={"SIZE_MAX": size_max})
        await cache.aset_many(dict.fromkeys([PAGE, DB_SESSION, SESSION, "large"], "old"))
        for key in (PAGE, DB_SESSION):
            await cache.aset(key, value)
            assert not await cache.aadd(key, value)
        assert await cache.aset_many({"small": 1, "large": value}) == ["large"]
        with pytest.raises(EntryTooLargeError):
            await cache.aset(SESSION, value)
        with pytest.raises(EntryTooLargeError):
            await cache.aadd(f"{SESSION}2", value)
        found = await cache.aget_many([PAGE, DB_SESSION, SESSION, "small", "large"])
        assert found == {SESSION: "old", "small": 1}
    assert "too large" in caplog.text
    assert "k3y5ecret" not in caplog.text


@pytest.mark.slow
async def test_a_value_loads_with_the_secret_key_or_a_fallback(caplog):
    async with lone_node() as node:
        cache = cache_of(node)
        await cache.aset("k", "old")
        settings.SECRET_KEY = b"second"
        for _ in range(2 * BURST_LINES):
            assert await cache.aget("k") is None
        assert caplog.text.count("SECRET_KEY_FALLBACKS") == BURST_LINES
        settings.SECRET_KEY_FALLBACKS = ["other", "first"]
        assert await cache.aget("k") == "old"
        await cache.aset("k", "new")
        settings.SECRET_KEY_FALLBACKS = []
        assert await cache.aget("k") == "new"


@pytest.mark.slow
async def test_an_untrusted_value_is_missing_but_only_get_or_set_replaces_it(caplog):
    async with lone_node() as node:
        cache, raw = cache_of(node), node.cache.namespace("django/other")
        await cache.aset("trap", Trap())
        await cache_of(node, OPTIONS={"NAMESPACE": "shop"}).aset("k", Trap())
        await cache.aset("k", "good")
        good, trap = await raw.get(":1:k"), pickle.dumps(Trap())
        copies = [await raw.get(":1:trap"), await node.cache.namespace("shop/other").get(":1:k")]
        for bad in [trap, "text", b"", good[:20], good[:36] + trap, *copies]:
            await raw.set(":1:k", bad)
            assert await cache.aget("k", "none") == "none"
            assert await cache.aget_many(["k"]) == {}
            assert not await cache.ahas_key("k")
            assert not await cache.atouch("k")
            with pytest.raises(ValueError, match="not found"):
                await cache.aincr("k")
            assert not await cache.aadd("k", 1)  # it may be the mutex of a host with a newer key
            assert not await cache.aset("k", 1, nx=True)
            assert await raw.get(":1:k") == bad
            assert await cache.aget_or_set("k", "new") == await cache.aget("k") == "new"
    assert "it has no signature" in caplog.text


@pytest.mark.slow
async def test_an_outage_fails_the_request_and_logs_nobody_out(monkeypatch):
    def refuse_reads(request):
        if is_down and isinstance(request.operation, Get):
            raise TimedOutError("no quorum")

    def view(request):
        with pytest.raises(TimedOutError):
            request.session.get("user")
        return HttpResponse(status=503)

    def visit():
        nonlocal is_down
        session = SessionStore()
        session["user"] = "ann"
        session.save()
        is_down = True
        request = HttpRequest()
        request.COOKIES["sessionid"] = session.session_key
        assert not SessionMiddleware(view)(request).cookies
        with pytest.raises(TimedOutError):
            SessionStore().create()
        with pytest.raises(TimedOutError):  # it may have been deleted by a logout
            session.save()
        is_down = False
        session.save()
        assert SessionStore(session.session_key)["user"] == "ann"

    settings.SESSION_ENGINE, is_down = SessionStore.__module__, False
    async with lone_node() as node:
        # A real outage ends the lease, but refused requests do not.
        cache = cache_of(node, OPTIONS={"LOCAL_READS": False})
        monkeypatch.setattr(f"{SessionStore.__module__}.caches", {"default": cache})
        spy_on(cache, monkeypatch, refuse_reads)
        await asyncio.to_thread(visit)


@pytest.mark.parametrize(
    ("options", "text"),
    [
        ({"SSL": True}, "the option tls"),
        ({"STALE": 2}, "True or False"),
        ({"local_reads": "never"}, "local_reads is 'never'; it must be one of"),
        ({"NAMESPACE": ""}, "must be text"),
        ({"SIZE_MAX": "much"}, "size_max"),
        ({"SIZE_MAX": {"page": "1GiB"}}, "sessions, counters, pages, other"),
        ({"timeout": 0}, "above 0"),
    ],
)
def test_a_wrong_option_is_named(options, text):
    with pytest.raises(ImproperlyConfigured, match=text):
        Cache("", {"OPTIONS": options})


def test_a_switch_beside_the_options_is_not_ignored():
    with pytest.raises(ImproperlyConfigured, match="into OPTIONS"):
        Cache("", {"LOCAL_READS": False})


def test_without_django_the_import_names_the_library(monkeypatch):
    for name in list(sys.modules):
        if name.startswith(("django.", "rafthttp.contrib.django")):
            monkeypatch.delitem(sys.modules, name)
    monkeypatch.setitem(sys.modules, "django", None)
    with pytest.raises(ImportError, match="pip install django"):
        importlib.import_module("rafthttp.contrib.django")


@pytest.mark.parametrize(("engine", "is_only_copy"), [("cache", True), ("cached_db", False)])
def test_the_sessions_of_an_engine_with_its_own_prefix_are_sessions(
    engine, is_only_copy, monkeypatch, tmp_path
):
    (tmp_path / f"shop_{engine}.py").write_text(
        f"from django.contrib.sessions.backends import {engine} as base\n"
        "class SessionStore(base.SessionStore): cache_key_prefix = 'shop.login.'"
    )
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setattr(apps, "ready", True)
    settings.SESSION_ENGINE = f"shop_{engine}"  # as in a command, nothing has imported it
    place = Cache("", {"OPTIONS": {"STALE": True}})._calls.place("shop.login.k3y", None)
    assert (place.space.name, place.is_stale) == ("django/sessions", False)
    assert place.is_only_copy is is_only_copy


def test_aliases_that_share_their_keys_are_named_once(caplog):
    ours = {"BACKEND": "rafthttp.contrib.django.Cache"}
    settings.CACHES = {"default": ours, "pages": {**ours, "KEY_PREFIX": "p"}, "sessions": ours}
    settings_checks._warn_of_shared_keys.cache_clear()
    for _ in range(2):
        Cache("", {})
    (line,) = caplog.messages
    assert "'default' and 'sessions' share their keys" in line


@pytest.mark.parametrize("location", ["redis://127.0.0.1:6379/1", ["rediss://cache:6379"]])
def test_a_location_that_is_left_from_redis_is_named(location):
    with pytest.raises(ImproperlyConfigured, match="still that of Redis"):
        Cache(location, {})


@pytest.mark.slow
async def test_the_calls_of_django_redis_for_timeouts_and_patterns():
    def check(cache, other):
        cache.set_many({"a:1": 1, "a:2": "two", PAGE: 3}, 60)
        cache.set("a:3", 3, version=2)
        other.set("a:1", 1)
        assert [cache.persist(key) for key in ("a:1", "a:1", "missing")] == [True, False, False]
        assert (cache.ttl("a:1"), cache.ttl("missing")) == (None, 0)
        assert (cache.expire("a:1", 1000), cache.expire("missing", 1000)) == (True, False)
        assert 60 < cache.ttl("a:1") <= 1000
        assert sorted(cache.keys("*")) == ["a:1", "a:2", PAGE]
        assert cache.delete_pattern("a:*") == 2
        assert (cache.keys("*"), cache.keys("*", 2), other.keys("*")) == ([PAGE], ["a:3"], ["a:1"])

    async with lone_node() as node:
        shared = {"OPTIONS": {"NAMESPACE": "shop"}}
        caches = [cache_of(node, KEY_PREFIX=prefix, **shared) for prefix in ("x*", "xy")]
        await asyncio.to_thread(check, *caches)


@pytest.mark.slow
async def test_the_calls_of_django_redis_have_async_forms_and_reach_another_prefix():
    async with lone_node() as node:
        cache, old = cache_of(node), cache_of(node, KEY_PREFIX="old")
        await cache.aset_many({"a:1": 1, "a:2": 2}, 60)
        await old.aset("a:1", 1)
        assert (await cache.apersist("a:1"), await cache.attl("a:1")) == (True, None)
        assert await cache.aexpire("a:2", 0)
        assert await cache.adelete_pattern("a:*", prefix="old") == 1
        assert (await cache.akeys("a:*"), await old.akeys("*")) == (["a:1"], [])


@pytest.mark.parametrize(
    "params",
    [
        {"KEY_FUNCTION": lambda key, prefix, version: f"{prefix}#{key}#{version}"},
        {
            "KEY_FUNCTION": lambda key, prefix, version: f"{version}{key.upper()}",
            "REVERSE_KEY_FUNCTION": lambda key: key[1:].lower(),
        },
        {
            "KEY_FUNCTION": lambda key, prefix, version: key.replace(":", "%3A"),
            "REVERSE_KEY_FUNCTION": "urllib.parse.unquote",
        },
    ],
)
async def test_keys_undoes_a_key_function(params):
    async with lone_node() as node:
        cache = cache_of(node, **params)
        await cache.aset_many({"a:1": 1, "b:1": 2})
        assert await cache.akeys("a*") == ["a:1"]


def test_the_same_keys_cause_a_warning_as_with_any_back_end():
    keys = ["", "k" * 250, "k" * 251, "\ud800", *(f"a{chr(code)}" for code in range(256))]

    def list_warnings(cache):
        with warnings.catch_warnings(record=True, action="always") as caught:
            for key in keys:
                cache.validate_key(key)
        return [str(one.message) for one in caught if one.category is CacheKeyWarning]

    expected = list_warnings(BaseCache({}))
    assert len(expected) > 30
    assert list_warnings(backend.MemoryCache(None, {})) == expected
