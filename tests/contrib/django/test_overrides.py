"""A subclass keeps the calls that it has written, and is told which others bypass them."""

import asyncio

import pytest
from django.conf import UserSettingsHolder, global_settings, settings

from rafthttp.contrib.django import MemoryCache


class PlainTenantCache(MemoryCache):
    def get(self, key, *args, **kwargs):
        return super().get(f"ann/{key}", *args, **kwargs)

    def set(self, key, *args, **kwargs):
        return super().set(f"ann/{key}", *args, **kwargs)


class TenantCache(PlainTenantCache):
    async def aget(self, key, *args, **kwargs):
        return await super().aget(f"ann/{key}", *args, **kwargs)

    async def aset(self, key, *args, **kwargs):
        return await super().aset(f"ann/{key}", *args, **kwargs)

    def get_or_set(self, key, *args, **kwargs):
        return super().get_or_set(f"ann/{key}", *args, **kwargs)

    async def aget_or_set(self, key, *args, **kwargs):
        return await super().aget_or_set(f"ann/{key}", *args, **kwargs)


@pytest.fixture(autouse=True)
def _settings(own_adapters):
    before = settings._wrapped
    settings._wrapped = UserSettingsHolder(global_settings)
    settings.SECRET_KEY = "first"
    yield
    settings._wrapped = before


def test_a_subclass_that_overrides_all_forms_changes_each_key_once(caplog):
    cache = TenantCache("", {})
    asyncio.run(cache.aset("menu", "soup"))
    assert cache.get("menu") == asyncio.run(cache.aget("menu")) == "soup"
    assert cache.get_or_set("menu", "stew") == "soup"
    assert asyncio.run(cache.aget_or_set("menu", "stew")) == "soup"
    assert cache.keys("*") == ["ann/menu"]
    assert not caplog.messages


def test_a_subclass_with_only_the_plain_forms_gets_one_warning_that_names_the_others(caplog):
    PlainTenantCache("", {})
    PlainTenantCache("", {})  # Django creates a cache for each thread
    (warning,) = caplog.messages
    assert "PlainTenantCache" in warning
    assert ": aget, aget_or_set, aset, get_or_set. " in warning
