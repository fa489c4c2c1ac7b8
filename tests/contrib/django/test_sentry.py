"""Django's cache works beside Sentry, however its `LOCATION` is written."""

import json

import pytest

from harness.processes.sentry import run_beside_sentry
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
