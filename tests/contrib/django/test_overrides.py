"""Each call makes its key on the request's thread, and goes through a subclass's overrides once."""

import json
import threading

import pytest
from asgiref.sync import async_to_sync
from django.conf import UserSettingsHolder, global_settings, settings
from django.core.cache.backends.base import DEFAULT_TIMEOUT, InvalidCacheKey
from django.utils.functional import lazy

from rafthttp.contrib.django import MemoryCache

request = threading.local()


def read_tenant():
    return getattr(request, "tenant", "public")


def call(cache, name, *args, **kwargs):
    """Call an async method as an async view under WSGI does: its event loop has no tenant."""
    return async_to_sync(getattr(cache, name))(*args, **kwargs)


def list_stored_keys():
    return sorted(MemoryCache("", {}).keys("*"))


def create_cache(*mixins, **params):
    return type("Subclass", (*mixins, MemoryCache), {})("", params)


@pytest.fixture(autouse=True)
def _settings(own_adapters):
    before = settings._wrapped
    settings._wrapped = UserSettingsHolder(global_settings)
    settings.SECRET_KEY = "first"
    request.tenant = "ann"
    yield
    settings._wrapped = before


class PlainTenant:
    def get(self, key, *args, **kwargs):
        return super().get(f"ann/{key}", *args, **kwargs)

    def set(self, key, *args, **kwargs):
        return super().set(f"ann/{key}", *args, **kwargs)

    def add(self, key, *args, **kwargs):
        return super().add(f"ann/{key}", *args, **kwargs)

    def delete(self, key, *args, **kwargs):
        return super().delete(f"ann/{key}", *args, **kwargs)


class AsyncTenant:
    async def aget(self, key, *args, **kwargs):
        return await super().aget(f"ann/{key}", *args, **kwargs)

    async def aset(self, key, *args, **kwargs):
        return await super().aset(f"ann/{key}", *args, **kwargs)

    def get_or_set(self, key, *args, **kwargs):
        return super().get_or_set(f"ann/{key}", *args, **kwargs)

    async def aget_or_set(self, key, *args, **kwargs):
        return await super().aget_or_set(f"ann/{key}", *args, **kwargs)


def watch_miss(default):
    return lambda: default() if callable(default) else default


class Watcher:
    async def aget(self, *args, **kwargs):
        return await super().aget(*args, **kwargs)

    async def aset(self, *args, **kwargs):
        return await super().aset(*args, **kwargs)

    async def aget_many(self, keys, version=None):
        return await super().aget_many(list(keys), version)

    def get_or_set(self, key, default, *args, **kwargs):
        return super().get_or_set(key, watch_miss(default), *args, **kwargs)

    async def aget_or_set(self, key, default, *args, **kwargs):
        return await super().aget_or_set(key, watch_miss(default), *args, **kwargs)


@pytest.mark.parametrize(
    "mixins",
    [
        [PlainTenant],
        [AsyncTenant, PlainTenant],
        [PlainTenant, AsyncTenant],
        [Watcher, PlainTenant],
        [PlainTenant, Watcher],
        [Watcher, AsyncTenant, PlainTenant],
    ],
    ids=lambda mixins: "-".join(mixin.__name__ for mixin in mixins),
)
def test_every_derived_call_puts_the_tenant_before_its_key_once(mixins, caplog):
    cache = create_cache(*mixins)
    call(cache, "aset", "a", 1)
    call(cache, "aset_many", {"b": 2, "gone": 0})
    call(cache, "adelete_many", ["gone"])
    assert [cache.get_or_set("c", 3), call(cache, "aget_or_set", "d", 4)] == [3, 4]
    assert call(cache, "ahas_key", "a")
    assert [call(cache, "aincr", "a", 10), call(cache, "adecr", "a")] == [11, 10]
    assert cache.incr_version("b") == 2
    assert call(cache, "adecr_version", "b", version=2) == 1
    assert call(cache, "aget_many", iter("abcd")) == {"a": 10, "b": 2, "c": 3, "d": 4}
    assert list_stored_keys() == ["ann/a", "ann/b", "ann/c", "ann/d"]
    # On a busy machine, Raft may report that its event loop was blocked.
    assert not [record.message for record in caplog.records if record.name != "rafthttp.raft"]


def test_one_class_with_both_forms_and_another_with_the_plain_ones_both_change_the_key():
    class Shop:
        def set(self, key, *args, **kwargs):
            return super().set(f"shop/{key}", *args, **kwargs)

        async def aset(self, key, *args, **kwargs):
            return await super().aset(f"shop/{key}", *args, **kwargs)

    call(create_cache(Shop, PlainTenant), "aset", "a", 1)
    call(create_cache(PlainTenant, Shop), "aset", "a", 1)
    assert list_stored_keys() == ["ann/shop/a", "shop/ann/a"]


class Tidying:
    """It changes the arguments of derived calls, but does none of the work of `PlainTenant`."""

    def get_or_set(self, key, *args, **kwargs):
        return super().get_or_set(key.replace(" ", "_"), *args, **kwargs)

    async def aget_or_set(self, key, default):
        return await super().aget_or_set(key, default, version=7)

    async def aset(self, key, value):
        return await super().aset(key, json.dumps(value))

    async def aget(self, key, default=None, version=None):
        text = await super().aget(key, None, version)
        return default if text is None else json.loads(text)


class TidyingTenant(PlainTenant):
    def get(self, *args, **kwargs):
        return super().get(*args, **kwargs)

    def get_or_set(self, key, *args, **kwargs):
        return super().get_or_set(key.replace(" ", "_"), *args, **kwargs)


@pytest.mark.parametrize("mixins", [[Tidying, PlainTenant], [TidyingTenant]])
def test_an_override_that_changes_a_key_for_another_reason_keeps_the_tenant(mixins):
    create_cache(*mixins).get_or_set("a b", 1)
    assert list_stored_keys() == ["ann/a_b"]


def test_an_override_that_changes_a_value_or_a_version_keeps_the_tenant():
    cache = create_cache(Tidying, PlainTenant)
    call(cache, "aset", "menu", ["soup"])
    call(cache, "aget_or_set", "price", "4")
    assert call(cache, "aget", "menu") == ["soup"]
    assert list_stored_keys() == ["ann/menu"]
    assert MemoryCache("", {}).keys("*", version=7) == ["ann/price"]


@pytest.mark.parametrize("name", ["get_or_set", "aget_or_set"])
def test_get_or_set_of_a_subclass_replaces_a_value_with_another_signature(name):
    create_cache(PlainTenant).set("menu", "soup", None)
    settings.SECRET_KEY = "second"
    cache = create_cache(PlainTenant)
    get_or_set = cache.get_or_set if name == "get_or_set" else async_to_sync(cache.aget_or_set)
    assert [get_or_set("menu", "stew"), get_or_set("menu", "salad")] == ["stew", "stew"]


class PlainWrapping:
    def get(self, *args, **kwargs):
        return super().get(*args, **kwargs)[0]

    def set(self, key, value, *args, **kwargs):
        return super().set(key, [value], *args, **kwargs)


class CountsReads:
    def get(self, *args, **kwargs):
        value = super().get(*args, **kwargs)
        self.incr("reads", ignore_key_check=True)
        return value


class KeepsCopies:
    def get(self, key, default=None, version=None):
        if key not in vars(self):
            vars(self)[key] = super().get(key, default, version)
        return vars(self)[key]

    def set(self, key, *args, **kwargs):
        vars(self).pop(key, None)
        return super().set(key, *args, **kwargs)


@pytest.mark.parametrize("mixin", [CountsReads, KeepsCopies])
def test_aincr_changes_its_own_key_whatever_else_get_does(mixin):
    cache = create_cache(mixin)
    cache.set("stock", 100)
    assert [call(cache, "aincr", "stock", 5) for _ in range(3)] == [105, 110, 115]
    assert cache.get("stock") == 115


def test_an_async_call_passes_all_of_djangos_arguments_by_position():
    class Positional:
        def get(self, key, default, version, /):
            return key, default, version

    assert call(create_cache(Positional), "aget", version=2, key="a") == ("a", None, 2)


class AsyncWrapping:
    async def aget(self, *args, **kwargs):
        return (await super().aget(*args, **kwargs))[0]

    async def aset(self, key, value, *args, **kwargs):
        return await super().aset(key, [value], *args, **kwargs)


@pytest.mark.parametrize("mixins", [[], [AsyncWrapping], [Watcher]])
def test_a_value_is_converted_once(mixins):
    cache = create_cache(*mixins, PlainWrapping)
    call(cache, "aset", "menu", "soup")
    assert MemoryCache("", {}).get("menu") == ["soup"]
    assert cache.get("menu") == call(cache, "aget", "menu") == "soup"


def test_get_or_set_converts_its_default_once():
    class Wrapping:
        def add(self, key, value, *args, **kwargs):
            return super().add(key, [value], *args, **kwargs)

        def get_or_set(self, key, default, *args, **kwargs):
            return super().get_or_set(key, [default], *args, **kwargs)[0]

    assert create_cache(Wrapping).get_or_set("menu", "soup") == "soup"
    assert MemoryCache("", {}).get("menu") == ["soup"]


def test_a_subclass_for_django_redis_changes_the_key_of_decr_and_expire_once():
    class Tenant:
        def incr(self, key, *args, **kwargs):
            return super().incr(f"ann/{key}", *args, **kwargs)

        def decr(self, key, *args, **kwargs):
            return super().decr(f"ann/{key}", *args, **kwargs)

        def touch(self, key, *args, **kwargs):
            return super().touch(f"ann/{key}", *args, **kwargs)

        def expire(self, key, *args, **kwargs):
            return super().expire(f"ann/{key}", *args, **kwargs)

    cache = create_cache(Tenant, PlainTenant)
    cache.set("n", 5)
    assert [cache.decr("n"), call(cache, "adecr", "n")] == [4, 3]
    assert [cache.expire("n", 60), call(cache, "aexpire", "n", 60)] == [True, True]


class MakesKeys:
    def make_key(self, key, version=None):
        return f"{read_tenant()}:{super().make_key(key, version)}"


class MakesValidKeys:
    def make_and_validate_key(self, key, version=None):
        return f"{read_tenant()}:{super().make_and_validate_key(key, version)}"


@pytest.mark.parametrize(
    "create",
    [
        lambda: MemoryCache("", {"KEY_FUNCTION": lambda key, *_: f"{read_tenant()}:{key}"}),
        lambda: MemoryCache("", {"KEY_PREFIX": lazy(read_tenant, str)()}),
        lambda: MemoryCache("", {"VERSION": lazy(read_tenant, str)()}),
        lambda: create_cache(MakesKeys),
        lambda: create_cache(MakesValidKeys),
    ],
    ids=["KEY_FUNCTION", "KEY_PREFIX", "VERSION", "make_key", "make_and_validate_key"],
)
def test_the_tenant_of_the_thread_counts_in_async_calls_patterns_and_locks(create):
    cache = create()
    call(cache, "aset", "menu", "soup")
    lock_of_ann = cache.lock("menu").name
    request.tenant = "a*"  # as a pattern, it would match the other
    assert call(cache, "aget_or_set", "menu", "stew") == cache.get("menu") == "stew"
    assert call(cache, "akeys", "*") == ["menu"]
    assert call(cache, "adelete_pattern", "*") == 1
    assert cache.lock("menu").name != lock_of_ann
    request.tenant = "ann"
    assert cache.get("menu") == "soup"


def test_a_make_key_that_a_library_has_patched_runs_on_the_thread():
    cache = MemoryCache("", {})
    cache.make_key = lambda key, version=None: f":1:{read_tenant()}/{key}"
    call(cache, "aset", "a", 1)
    assert list_stored_keys() == ["ann/a"]


def test_a_lazy_key_is_read_on_the_thread():
    cache = MemoryCache("", {})
    call(cache, "aset", lazy(read_tenant, str)(), 1)
    assert list_stored_keys() == ["ann"]


def test_another_prefix_keeps_the_tenant_of_a_subclass():
    cache, old = create_cache(MakesKeys), create_cache(MakesKeys, KEY_PREFIX="old")
    old.set_many({"a": 1, "b": 2})
    assert cache.delete("a", prefix="old")
    assert cache.delete_pattern("*", prefix="old") == 1


def test_a_subclass_chooses_timeouts_and_refuses_keys():
    class Strict:
        def get_backend_timeout(self, timeout=DEFAULT_TIMEOUT):
            return 7200 if read_tenant() == "ann" else 0

        def validate_key(self, key):
            if "*" in key:
                raise InvalidCacheKey(key)

    cache = create_cache(Strict)
    cache.set("a", 1, None)
    call(cache, "aadd", "b", 1, 5)
    call(cache, "aset_many", {"c": 1})
    cache.get_or_set("d", 1)
    assert [round(cache.ttl(key) / 3600) for key in sorted(cache.keys("*"))] == [2] * 4
    with pytest.raises(InvalidCacheKey):
        call(cache, "aget", "*")
