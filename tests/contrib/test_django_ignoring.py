"""With `IGNORE_EXCEPTIONS`, a site goes on without its cache, and its sessions stay true."""

import asyncio
import sys
from contextlib import nullcontext
from types import SimpleNamespace

import pytest
from django.conf import UserSettingsHolder, global_settings, settings
from django.core.exceptions import ImproperlyConfigured
from prometheus_client import CollectorRegistry

from harness.pages.markdown import ROOT
from harness.processes.program import Program
from harness.waiting import until
from rafthttp import Node, TimedOutError, VersionError
from rafthttp.contrib import clients
from rafthttp.contrib.django import Cache, ignored_errors, ignoring
from rafthttp.raft.support.log_limit import BURST_LINES, LogLimit

SESSION = "django.contrib.sessions.cachek3y"
DB_SESSION = "django.contrib.sessions.cached_dbk3y"


@pytest.fixture(autouse=True)
def _cluster_is_down(monkeypatch):
    def fail(*_):
        raise TimedOutError("no quorum")

    before, settings._wrapped = settings._wrapped, UserSettingsHolder(global_settings)
    settings.SECRET_KEY = "secret"
    monkeypatch.setattr(clients.AdapterCluster, "_find_clients", fail)
    monkeypatch.setattr(ignoring, "_log_limit", LogLimit(lines_max=BURST_LINES))
    yield
    settings._wrapped = before


def test_a_call_that_not_all_members_know_is_not_dropped(monkeypatch):
    def refuse(*_):
        raise VersionError("upgrade all members first")

    monkeypatch.setattr(clients.AdapterCluster, "_find_clients", refuse)
    with pytest.raises(VersionError):
        cache_with().delete_pattern("price:*")


@pytest.mark.slow
@pytest.mark.parametrize("fails_open", [False, True])
def test_django_ratelimit_decides_whether_a_request_goes_on(fails_open, monkeypatch):
    from django_ratelimit import core

    settings.RATELIMIT_FAIL_OPEN = fails_open
    monkeypatch.setattr(core, "caches", {"default": cache_with()})
    request = SimpleNamespace(method="GET")
    asked = {"group": "g", "key": lambda *_: "k", "rate": "1/m", "increment": True}
    assert core.is_ratelimited(request, **asked) is not fails_open


def cache_with(**options):
    return Cache("", {"OPTIONS": {"IGNORE_EXCEPTIONS": True, **options}})


@pytest.mark.parametrize(
    ("name", "args", "result"),
    [
        ("get", ("k", 7), 7),
        ("get", (DB_SESSION,), None),
        ("get_many", (["k"],), {}),
        ("get_or_set", ("k", list), []),
        ("get_or_set", ("k", 7), 7),
        ("has_key", (DB_SESSION,), False),
        ("set", (DB_SESSION, {}), None),
        ("set_many", ({"k": 1},), ["k"]),
        ("add", ("rl:1", 1), None),
        ("incr", ("rl:1",), None),
        ("decr", ("k",), None),
        ("incr_version", ("k",), None),
        ("touch", ("k",), False),
        ("delete", ("k",), False),
        ("delete_many", (["k"],), None),
        ("clear", (), None),
        ("ttl", ("k",), 0),
        ("expire", ("k", 5), False),
        ("persist", ("k",), False),
        ("keys", ("*",), []),
        ("delete_pattern", ("*",), 0),
        ("delete", (DB_SESSION,), False),
    ],
)
def test_a_read_is_a_miss_and_a_write_is_dropped_only_with_the_option(name, args, result):
    assert getattr(cache_with(), name)(*args) == result
    assert asyncio.run(getattr(cache_with(), f"a{name}")(*args)) == result
    with pytest.raises(TimedOutError):
        getattr(cache_with(IGNORE_EXCEPTIONS=False), name)(*args)


@pytest.mark.parametrize(
    ("name", "keywords"), [("set", {"nx": True}), ("incr", {"ignore_key_check": True})]
)
def test_a_mutex_or_a_counter_does_not_succeed_without_the_cluster(name, keywords):
    assert getattr(cache_with(), name)("k", 1, **keywords) is None
    assert asyncio.run(getattr(cache_with(), f"a{name}")("k", 1, **keywords)) is None
    with pytest.raises(TimedOutError):
        getattr(cache_with(IGNORE_EXCEPTIONS=False), name)("k", 1, **keywords)


@pytest.mark.parametrize(
    "call",
    [
        lambda cache: cache.get(SESSION)["user"],
        lambda cache: cache.set(SESSION, {}, nx=True),
        lambda cache: cache.get_many(["k", SESSION]),
        lambda cache: cache.has_key(SESSION),
        lambda cache: cache.set(SESSION, {}),
        lambda cache: cache.add(SESSION, {}),
        lambda cache: cache.delete(SESSION),
        lambda cache: cache.delete_many(["k", SESSION]),
        lambda cache: cache.clear(),
        lambda cache: cache.expire(SESSION, 0),
        lambda cache: cache.ttl(SESSION),
        lambda cache: cache.persist(SESSION),
        lambda cache: cache.keys("django.contrib.*"),
        lambda cache: cache.delete_pattern("*k3y"),
        lambda cache: cache.delete_pattern("[d]jango*"),
        lambda cache: asyncio.run(cache.adelete_pattern(SESSION)),
    ],
)
def test_nobody_is_logged_out_and_no_logout_is_made_up(call):
    settings.SESSION_ENGINE = "django.contrib.sessions.backends.cache"
    with pytest.raises(TimedOutError):
        call(cache_with())


@pytest.mark.parametrize("has_table", [False, True])
def test_a_pattern_fails_only_if_it_may_match_a_session_that_no_database_has(
    has_table, monkeypatch
):
    store = SimpleNamespace(
        cache_key_prefix="own:", **({"get_model_class": 1} if has_table else {})
    )
    monkeypatch.setitem(sys.modules, "own_engine", SimpleNamespace(SessionStore=store))
    settings.SESSION_ENGINE = "own_engine"
    assert cache_with().delete_pattern("product:*") == 0
    with nullcontext() if has_table else pytest.raises(TimedOutError):
        assert cache_with().delete_pattern("ow*") == 0


@pytest.mark.wide
def test_cached_db_keeps_every_login_and_logout_during_and_after_an_outage():
    command = [sys.executable, "-m", "harness.cache.session_orders"]
    ended = Program.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert ended.stdout == "64\n", ended.stderr


def test_an_error_of_the_applications_function_is_raised():
    def compute():
        raise TimedOutError("of the application")

    with pytest.raises(TimedOutError, match="of the application"):
        cache_with().get_or_set("k", compute)


def test_each_ignored_error_is_counted_and_few_are_logged(caplog):
    registry, cache = CollectorRegistry(), cache_with(NAMESPACE="counted")
    registry.register(ignored_errors)
    for _ in range(30):
        cache.delete(DB_SESSION)
    labels = {"name": "counted/sessions"}
    assert registry.get_sample_value("raft_cache_ignored_errors_total", labels) == 30
    assert len(caplog.messages) == BURST_LINES
    assert "k3y" not in caplog.text


@pytest.mark.wide
def test_the_back_end_needs_no_prometheus_client():
    code = "import sys; sys.modules['prometheus_client'] = None; import rafthttp.contrib.django"
    Program.run([sys.executable, "-c", code], check=True)


def test_call_timeout_is_the_new_name_of_timeout():
    assert cache_with(CALL_TIMEOUT=2)._cluster is cache_with(TIMEOUT=2)._cluster
    assert cache_with(CALL_TIMEOUT=2)._cluster is not cache_with()._cluster
    with pytest.raises(ImproperlyConfigured, match="earlier name"):
        cache_with(CALL_TIMEOUT=2, TIMEOUT=300)


def test_a_number_does_not_switch_the_option():
    with pytest.raises(ImproperlyConfigured, match="True or False"):
        cache_with(IGNORE_EXCEPTIONS=2)


@pytest.mark.slow
async def test_a_member_in_this_process_counts_the_ignored_errors():
    cache = cache_with()
    async with Node() as node:
        cache._cluster._clients.outage.node = node
        await cache.aget("k")
        registry = CollectorRegistry()
        registry.register(node.collector)
        await until(lambda: registry.get_sample_value("raft_adapter_ignored_errors_total") == 1)
