"""The calls that django-redis adds to Django's cache, and those that need Redis."""

import asyncio
import re
from contextlib import asynccontextmanager

import pytest
from django.conf import UserSettingsHolder, global_settings, settings

from harness.pages import ROOT
from rafthttp import Node
from rafthttp.contrib.django import Cache, MemoryCache

HOUR = 3600
CALLER_COUNT = 8


@pytest.fixture(autouse=True)
def _project(own_adapters):
    before = settings._wrapped
    settings._wrapped = UserSettingsHolder(global_settings)
    settings.SECRET_KEY = "first"
    yield
    settings._wrapped = before


@asynccontextmanager
async def open_cache(directory, has_foreign_value):
    """Yield a cache with local reads and skipped writes, whose `get` does not find the key "k"."""
    async with Node(data_dir=directory):
        cache = Cache("", {"OPTIONS": {"REFRESH_AFTER": 60, "IGNORE_EXCEPTIONS": True}})
        if has_foreign_value:
            await cache.aset("k", "old")
            settings.SECRET_KEY = "second"
        assert await cache.aget("k") is None
        yield cache


@pytest.mark.wide
@pytest.mark.parametrize("has_foreign_value", [False, True])
async def test_one_of_many_callers_gets_a_mutex(has_foreign_value, tmp_path):
    async with open_cache(tmp_path, has_foreign_value) as cache:
        if has_foreign_value:  # a host with another key holds the mutex
            assert await cache.aset("k", "same", HOUR, nx=True) is False
            assert await cache.adelete("k")
        for _ in range(3):
            calls = [cache.aset("k", "same", HOUR, nx=True) for _ in range(CALLER_COUNT)]
            assert sorted(await asyncio.gather(*calls)) == [False] * (CALLER_COUNT - 1) + [True]
            assert await cache.aset("k", "same", HOUR, nx=True) is False
            assert await cache.adelete("k")


@pytest.mark.wide
@pytest.mark.parametrize("has_foreign_value", [False, True])
async def test_callers_that_begin_a_counter_together_lose_no_count(has_foreign_value, tmp_path):
    async with open_cache(tmp_path, has_foreign_value) as cache:
        calls = [cache.aincr("k", ignore_key_check=True) for _ in range(CALLER_COUNT)]
        assert sorted(await asyncio.gather(*calls)) == list(range(1, CALLER_COUNT + 1))
        assert await cache.attl("k") is None


def test_a_counter_keeps_its_timeout_and_replaces_no_other_value():
    cache = MemoryCache("", {})
    assert cache.incr("hits", 2, ignore_key_check=True) == 2
    cache.expire("hits", HOUR)
    assert cache.incr("hits", ignore_key_check=True) == 3
    assert HOUR / 2 < cache.ttl("hits") <= HOUR
    assert cache.set("text", "a", nx=True) is True
    with pytest.raises(TypeError, match="no int of 64 bits"):
        cache.incr("text", ignore_key_check=True)
    assert cache.get("text") == "a"


@pytest.mark.parametrize(
    ("timeout", "default", "hours"),
    [(None, HOUR, None), (HOUR, None, None), (5 * HOUR, HOUR, 5), (HOUR, 5 * HOUR, 5)],
)
def test_a_new_version_gets_the_longer_lifetime(timeout, default, hours):
    cache = MemoryCache("", {"TIMEOUT": default})
    cache.set("k", "value", timeout)
    seconds = cache.ttl("k", cache.incr_version("k"))
    assert (seconds and round(seconds / HOUR)) == hours


@pytest.mark.parametrize("name", ["client", "sadd", "hset", "zadd"])
def test_what_needs_redis_says_so_and_names_the_page(name):
    cache = MemoryCache("", {})
    assert not hasattr(cache, name)
    with pytest.raises(AttributeError, match=f"'{name}'.* needs Redis") as raised:
        getattr(cache, name)
    assert (ROOT / re.search(r"docs/\S+", str(raised.value))[0]).is_file()


def test_other_attributes_fail_or_work_as_in_any_class():
    class WithSets:
        def __getattr__(self, name):
            return {"sadd": "of the mixin"}[name]

    class Mixed(MemoryCache, WithSets):
        pass

    class WithClient(MemoryCache):
        @property
        def client(self):
            return self.misspelt

    assert Mixed("", {}).sadd == "of the mixin"
    with pytest.raises(AttributeError, match=r"has no attribute 'misspelt'$"):
        _ = WithClient("", {}).client
