"""Django's cache works beside Sentry, however its `LOCATION` is written."""

import json
from functools import partial

import pytest
from django.conf import UserSettingsHolder, global_settings, settings

from harness.processes.sentry import run_beside_sentry
from rafthttp.contrib.django import MemoryCache
from rafthttp.http.address_lists import parse_addresses
from rafthttp.http.cluster_url import format_cluster_url, parse_location

pytestmark = pytest.mark.slow

ADDRESSES = ["127.0.0.1:1", "[::1]:2", "localhost:3"]
PRINTED = format_cluster_url(ADDRESSES)
WITH_COMMAS = "rafthttp://" + ",".join(ADDRESSES)

PROGRAM = """
from django.conf import settings
from django.core.cache import caches
from sentry_sdk.integrations.django import DjangoIntegration

backend = "rafthttp.contrib.django.MemoryCache"
aliases = {url: {"BACKEND": backend, "LOCATION": url} for url in json.loads(sys.argv[1])}
settings.configure(SECRET_KEY="x" * 50, CACHES=aliases)
sentry_sdk.init(integrations=[DjangoIntegration(cache_spans=True)])
for alias in aliases:
    caches[alias].set("key", alias)
    assert caches[alias].get("key") == alias
result = {alias: params["LOCATION"] for alias, params in settings.CACHES.items()}
"""


def meaning_of(location):
    members, app, options = parse_location(location)
    return parse_addresses(members, "the URL"), app, options


@pytest.mark.wide
def test_each_spelling_works_and_keeps_its_meaning(tmp_path):
    readable = [PRINTED, f"{PRINTED}/shop?timeout=20", "rafthttp://", "rafthttp://127.0.0.1:1"]
    others = [
        WITH_COMMAS,
        f"{WITH_COMMAS}/shop?timeout=20",
        f" {WITH_COMMAS}\n",
        f'["{WITH_COMMAS}"]',
        WITH_COMMAS.replace(",", ", "),
        WITH_COMMAS.replace(",", ";rafthttp://"),
        "http://127.0.0.1:1,http://127.0.0.1:2",
    ]
    in_settings = run_beside_sentry(PROGRAM, tmp_path, json.dumps(readable + others))
    assert [in_settings[url] for url in readable] == readable
    for url in others:
        assert meaning_of(in_settings[url]) == meaning_of(url)


def test_django_environ_passes_the_printed_url_on(tmp_path, monkeypatch):
    import environ

    monkeypatch.setattr(environ.Env, "ENVIRON", {})
    (tmp_path / ".env").write_text(f"CACHE_URL={PRINTED}/shop\n")
    environ.Env.read_env(tmp_path / ".env")
    env = environ.Env()
    assert env.url("CACHE_URL").port == 1
    for location in (env("CACHE_URL"), env.list("CACHE_URL"), env.url("CACHE_URL").geturl()):
        assert parse_location(location) == (ADDRESSES, "shop", {})


def test_a_site_is_warned_if_django_environ_has_dropped_members(request, monkeypatch, caplog):
    import environ

    request.addfinalizer(partial(setattr, settings, "_wrapped", settings._wrapped))
    settings._wrapped = UserSettingsHolder(global_settings)
    settings.SECRET_KEY = "x" * 50
    monkeypatch.setitem(environ.Env.CACHE_SCHEMES, "rafthttp", "rafthttp.contrib.django.Cache")
    monkeypatch.setenv("CACHE_URL", format_cluster_url(["127.0.0.1:81", "127.0.0.1:82"]))
    env = environ.Env()
    MemoryCache(env("CACHE_URL"), {})
    assert "CACHE_URL" not in caplog.text
    assert env.cache()["LOCATION"] == "127.0.0.1:81"
    MemoryCache(env.cache()["LOCATION"], {})
    assert 'Write "LOCATION": env("CACHE_URL")' in caplog.text
