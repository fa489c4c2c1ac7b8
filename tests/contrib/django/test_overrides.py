"""A subclass that overrides the plain calls also gets the async ones, and `get_or_set`."""

import asyncio

import pytest
from django.conf import UserSettingsHolder, global_settings, settings

from rafthttp.contrib.django import MemoryCache


class TenantMixin:
    tenant = "ann"

    def get(self, key, *args, **kwargs):
        return super().get(f"{self.tenant}/{key}", *args, **kwargs)

    def add(self, key, *args, **kwargs):
        return super().add(f"{self.tenant}/{key}", *args, **kwargs)

    def delete(self, key, version=None):
        return super().delete(f"{self.tenant}/{key}", version)


class TenantCache(TenantMixin, MemoryCache):
    pass


@pytest.fixture
def cache(own_adapters):
    before = settings._wrapped
    settings._wrapped = UserSettingsHolder(global_settings)
    settings.SECRET_KEY = "first"
    yield TenantCache("", {})
    settings._wrapped = before


def test_tenants_share_no_key_through_any_form_of_a_call(cache):
    assert cache.get_or_set("menu", "soup") == "soup"
    cache.tenant = "bob"
    assert asyncio.run(cache.aget("menu")) is None
    assert asyncio.run(cache.aget_or_set("menu", "stew")) == "stew"
    assert asyncio.run(cache.adelete("menu"))
    assert cache.keys("*") == ["ann/menu"]


def test_a_call_without_an_override_keeps_its_own_form():
    assert TenantCache.aincr is MemoryCache.aincr
