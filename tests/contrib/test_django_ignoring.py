"""With `IGNORE_EXCEPTIONS`, a site goes on without its cache, and its sessions stay true."""

import asyncio

import pytest
from django.conf import UserSettingsHolder, global_settings, settings
from django.core.exceptions import ImproperlyConfigured
from prometheus_client import CollectorRegistry

from rafthttp import TimedOutError
from rafthttp.contrib import clients
from rafthttp.contrib.django import Cache, ignored_errors, ignoring
from rafthttp.raft.transport.bounded_log import LINES_MAX, BoundedLog

SESSION = "django.contrib.sessions.cachek3y"
DB_SESSION = "django.contrib.sessions.cached_dbk3y"


@pytest.fixture(autouse=True)
def _cluster_is_down(monkeypatch):
    def fail(*_):
        raise TimedOutError("no quorum")

    before, settings._wrapped = settings._wrapped, UserSettingsHolder(global_settings)
    settings.SECRET_KEY = "secret"
    monkeypatch.setattr(clients, "_shared", [])
    monkeypatch.setattr(clients.Caches, "_current", fail)
    monkeypatch.setattr(ignoring, "_log", BoundedLog(ignoring._log._logger))
    yield
    settings._wrapped = before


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
    ],
)
def test_a_read_is_a_miss_and_a_write_is_dropped_only_with_the_option(name, args, result):
    assert getattr(cache_with(), name)(*args) == result
    assert asyncio.run(getattr(cache_with(), f"a{name}")(*args)) == result
    with pytest.raises(TimedOutError):
        getattr(cache_with(IGNORE_EXCEPTIONS=False), name)(*args)


@pytest.mark.parametrize(
    "call",
    [
        lambda cache: cache.get(SESSION)["user"],
        lambda cache: cache.get_many(["k", SESSION]),
        lambda cache: cache.has_key(SESSION),
        lambda cache: cache.set(SESSION, {}),
        lambda cache: cache.add(SESSION, {}),
        lambda cache: cache.delete(SESSION),
        lambda cache: cache.delete(DB_SESSION),
        lambda cache: cache.delete_many(["k", DB_SESSION]),
        lambda cache: cache.clear(),
    ],
)
def test_nobody_is_logged_out_and_no_logout_is_made_up(call):
    settings.SESSION_ENGINE = "django.contrib.sessions.backends.cached_db"
    with pytest.raises(TimedOutError):
        call(cache_with())


def test_an_error_of_the_applications_function_is_raised():
    def compute():
        raise TimedOutError("of the application")

    with pytest.raises(TimedOutError, match="of the application"):
        cache_with().get_or_set("k", compute)


def test_each_ignored_error_is_counted_and_few_are_logged(caplog):
    registry, cache = CollectorRegistry(), cache_with(NAMESPACE="counted")
    registry.register(ignored_errors)
    for _ in range(30):
        cache.get(DB_SESSION)
    labels = {"name": "counted/sessions"}
    assert registry.get_sample_value("raft_cache_ignored_errors_total", labels) == 30
    assert len(caplog.messages) == LINES_MAX
    assert "k3y" not in caplog.text


def test_call_timeout_is_the_new_name_of_timeout():
    assert cache_with(CALL_TIMEOUT=2)._caches is cache_with(TIMEOUT=2)._caches
    assert cache_with(CALL_TIMEOUT=2)._caches is not cache_with()._caches
    with pytest.raises(ImproperlyConfigured, match="earlier name"):
        cache_with(CALL_TIMEOUT=2, TIMEOUT=300)


def test_text_does_not_switch_the_option():
    with pytest.raises(ImproperlyConfigured, match="True or False"):
        cache_with(IGNORE_EXCEPTIONS="False")
