"""Drawn calls of Django's cache do the same on a member as with django-redis on a real Redis.

Only what the manual's table "Differences from Redis" lists may differ.
"""

from itertools import product

import pytest
from django.conf import UserSettingsHolder, global_settings, settings
from django.core.cache.backends.base import DEFAULT_TIMEOUT
from django_redis.cache import RedisCache
from django_redis.client import DefaultClient

from harness.like_redis.django_calls import (
    CACHE_METHODS,
    HOUR,
    LOCK_METHODS,
    Step,
    draw_steps,
    list_parameters,
)
from harness.like_redis.django_comparison import DifferenceError, compare
from harness.like_redis.django_differences import LOCKS_ARE_NO_KEYS, RULES, read_rows
from harness.like_redis.django_tenancy import SOURCES, WAYS, draw_tenancy
from rafthttp import Node
from rafthttp.contrib import clients
from rafthttp.contrib.django import Cache
from rafthttp.contrib.django.extras import NEED_REDIS
from rafthttp.contrib.django.locks import CacheLock

pytestmark = pytest.mark.filterwarnings("ignore::django.core.cache.CacheKeyWarning")

SEEDS = range(300)
ROWS = read_rows()


@pytest.fixture
def compare_seeds(redis_url, own_adapters, monkeypatch, tmp_path):
    """Compares with a member that has a data directory, so that its host has local reads."""

    def compare_each(seeds, rows=ROWS, **options):
        for seed in seeds:
            compare(seed, redis_url, node, rows, **options)

    before = settings._wrapped
    settings._wrapped = UserSettingsHolder(global_settings)
    settings.SECRET_KEY = "secret"
    with Node(data_dir=tmp_path / "member") as node:
        monkeypatch.setattr(clients, "find_members", lambda *_: node)
        yield compare_each
    settings._wrapped = before


@pytest.mark.parametrize("seed", SEEDS[:4])
def test_a_few_sequences_differ_only_as_the_manual_says(seed, compare_seeds):
    compare_seeds([seed])


@pytest.mark.parametrize("first", SEEDS[::30])
def test_many_sequences_differ_only_as_the_manual_says(first, compare_seeds):
    compare_seeds(SEEDS[first : first + 30])


@pytest.mark.gate
def test_every_method_and_argument_is_drawn():
    drawn = set()
    for seed in SEEDS[:60]:
        for step in draw_steps(seed):
            owner = Cache if step.lock is None else CacheLock
            drawn |= {(owner, step.method, name) for name in (None, *step.arguments)}
    for owner, methods in ((Cache, CACHE_METHODS), (CacheLock, LOCK_METHODS)):
        for method in methods:
            names = [parameter.name for parameter in list_parameters(getattr(owner, method))]
            assert {(owner, method, name) for name in (None, *names)} <= drawn


@pytest.mark.gate
def test_every_way_to_keep_tenants_apart_and_every_override_is_drawn():
    drawn = list(map(draw_tenancy, SEEDS))
    assert {(one.source, one.way) for one in drawn} == set(product(SOURCES, WAYS))
    assert {name for one in drawn for names in one.classes for name in names} == set(CACHE_METHODS)
    assert any(one.way == "none" and not one.classes for one in drawn)


@pytest.mark.gate
def test_what_only_django_redis_has_is_declared_and_listed():
    assert {name for name in dir(RedisCache) if name[0] != "_"} - set(dir(Cache)) == NEED_REDIS
    lacking = set()
    for method in set(CACHE_METHODS) & set(vars(RedisCache)):
        theirs, ours = (
            {parameter.name for parameter in list_parameters(getattr(owner, method))}
            for owner in (DefaultClient, Cache)
        )
        lacking |= theirs - ours
    assert lacking == {"client", "xx"}
    assert "the arguments `client` and `xx`" in ROWS
    (row,) = (row for row in ROWS if "sets, sorted sets, hashes" in row)
    assert all(f"`{name}`" in row for name in NEED_REDIS if name[0] not in "szh")


class TouchesForTooLong(Cache):
    def touch(self, key, timeout=DEFAULT_TIMEOUT, version=None):
        return super().touch(key, HOUR + 900 if timeout == HOUR else timeout, version)


class CountsWithATimeout(Cache):
    def incr(self, key, delta=1, version=None, *, ignore_key_check=False):
        if ignore_key_check and type(delta) is int:
            self.add(key, 0, HOUR, version)
        return super().incr(key, delta, version, ignore_key_check=ignore_key_check)


class MovesWithTheDefaultTimeout(Cache):
    def incr_version(self, key, delta=1, version=None):
        moved_to = super().incr_version(key, delta, version)
        if delta:
            self.touch(key, version=moved_to)
        return moved_to


class LocksForTooLong(Cache):
    def lock(self, *arguments, **keywords):
        lock = super().lock(*arguments, **keywords)
        extend = lock.extend
        lock.reacquire = lambda: extend(lock.timeout) if lock.timeout else CacheLock.reacquire(lock)
        return lock


@pytest.mark.mutant
@pytest.mark.parametrize(
    "backend", [TouchesForTooLong, CountsWithATimeout, MovesWithTheDefaultTimeout, LocksForTooLong]
)
def test_a_wrong_lifetime_is_found(backend, compare_seeds):
    with pytest.raises(DifferenceError, match=r"^the lifetime of"):
        compare_seeds(SEEDS, backend=backend, patience_seconds=2)


@pytest.mark.mutant
@pytest.mark.parametrize(
    ("function", "result"),
    [
        ("backend.Cache._runs_application_code", False),  # keys are made on the event loop
        ("backend.follow_overrides", {}),  # overrides are bypassed
        ("overrides._is_passed_on", True),  # keys are changed twice
    ],
)
def test_a_key_of_the_wrong_tenant_is_found(function, result, compare_seeds, monkeypatch):
    monkeypatch.setattr(f"rafthttp.contrib.django.{function}", lambda *_: result)
    with pytest.raises(DifferenceError):
        compare_seeds(SEEDS, patience_seconds=2)


@pytest.mark.mutant
@pytest.mark.parametrize(
    "row",
    [
        *RULES,
        LOCKS_ARE_NO_KEYS,
        "`aincr`, `adecr`",
        "`expire` with `None` or a float",
        "timeouts, as in `set` and `get_backend_timeout`",
    ],
)
def test_a_difference_that_the_manual_omits_is_found(row, compare_seeds):
    assert row in ROWS
    with pytest.raises(DifferenceError):
        compare_seeds(SEEDS, ROWS - {row}, patience_seconds=2)


@pytest.mark.gate
def test_only_with_redis_a_token_releases_the_lock_of_another_object(compare_seeds):
    steps = [
        *[Step("lock", {"key": "k", "timeout": HOUR})] * 2,
        Step("acquire", {"token": "same"}, lock=0),
        Step("extend", {"additional_time": 0, "replace_ttl": True}, lock=0),
        Step("acquire", {"token": "same"}, lock=1),
        Step("release", {}, lock=0),
    ]
    compare_seeds([0], steps=steps)
    with pytest.raises(DifferenceError, match="LockNotOwnedError'>, not None"):
        compare_seeds([0], ROWS - {"a lock's `token`"}, steps=steps)
