"""The pages of the adapters have the options that they accept, with their defaults."""

import inspect
from ast import literal_eval

import pytest
from django.conf import UserSettingsHolder, global_settings, settings
from fastapi import FastAPI

from harness.pages import rows
from harness.pages.source import defined
from harness.servers.in_process import address_of, loopback_listener, served
from rafthttp import AsyncClient, Node
from rafthttp.contrib.django import Cache
from rafthttp.contrib.django.backend import _OPTIONS as DJANGO_OPTIONS
from rafthttp.contrib.limits import _OPTIONS as LIMITS_OPTIONS
from rafthttp.contrib.limits import AsyncStorage
from rafthttp.contrib.options import CONNECTION_OPTIONS

CACHE = "docs/redis/cache.md"
CONNECTIONS = "docs/redis/connections.md"
DJANGO, LIMITS, CONNECTION = (
    {name: literal_eval(row[0].strip("`")) for name, row in rows(page, heading).items()}
    for page, heading in ((CACHE, "Django"), (CACHE, "Rate limits"), (CONNECTIONS, "Options"))
)


@pytest.fixture(autouse=True)
def _project():
    before, settings._wrapped = settings._wrapped, UserSettingsHolder(global_settings)
    settings.SECRET_KEY = "secret"
    yield
    settings._wrapped = before


def test_the_page_has_exactly_the_options_of_the_connection():
    assert sorted(CONNECTION) == sorted(CONNECTION_OPTIONS)


def test_the_page_has_exactly_the_options_of_django():
    assert sorted(map(str.lower, DJANGO)) == sorted(DJANGO_OPTIONS)


def test_the_page_has_exactly_the_options_of_limits():
    assert sorted(LIMITS) == sorted(LIMITS_OPTIONS)


@pytest.mark.slow
async def test_adapters_without_options_have_the_defaults_of_the_page(monkeypatch):
    clients, create = {}, AsyncClient.__init__

    def note(*args, **kwargs):
        call = inspect.signature(create).bind(*args, **kwargs)
        call.apply_defaults()
        clients[args[0]] = {
            name: call.arguments[name] for name in CONNECTION.keys() - {"call_timeout"}
        }
        create(*args, **kwargs)
        clients[args[0]]["timeout"] = args[0].internals.settings.timeout  # the argument is None
        clients[args[0]]["call_timeout"] = clients[args[0]]["timeout"]

    listener = loopback_listener()
    node = Node(address=address_of(listener))
    async with served(node.mount(FastAPI()), listener):
        cache = Cache(node.address, {})
        prefixed = Cache(node.address, {"KEY_PREFIX": "PREFIX"})
        storage = AsyncStorage(f"async+rafthttp://{node.address}")
        monkeypatch.setattr(AsyncClient, "__init__", note)
        await storage.incr("key", 60)
        for key in ("django.contrib.sessions.cache1", "rl:1", "template.cache.1", "key"):
            await cache.aset(key, 1)
        await prefixed.aset("key", 1)
        limits = {
            sample.labels["name"]: sample.value
            for family in node.collector.collect()
            for sample in family.samples
            if sample.name == "raft_cache_limit_bytes"
        }
        for client in clients:
            await client.close()

    size, prefix = defined("parse_size"), DJANGO["NAMESPACE"]
    names = [f"{prefix}/{kind}" for kind in ("sessions", "counters", "pages", "other")]
    assert limits == {
        **dict.fromkeys([*names, f"{prefix}:PREFIX/other"], size(DJANGO["SIZE_MAX"], "size")),
        LIMITS["namespace"]: size(LIMITS["size_max"], "size"),
    }
    assert cache._calls._layout.place("key", "key").is_stale is DJANGO["STALE"]
    assert storage.wrap_exceptions is LIMITS["wrap_exceptions"]
    assert clients
    assert all(arguments == CONNECTION for arguments in clients.values())
