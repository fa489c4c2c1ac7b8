"""Every adapter takes the same URL, and with addresses in it imports nothing of the application."""

import asyncio
import logging
import sys

import pytest
from celery import Celery
from django.conf import UserSettingsHolder, global_settings, settings
from hypothesis import given
from hypothesis import settings as hypothesis_settings
from hypothesis import strategies as st
from kombu import Connection

from harness.servers.ports import free_ports
from rafthttp import ConfigError, RaftError
from rafthttp.contrib import cachelib, channels, django, limits, members
from rafthttp.contrib.celery.backend import Backend
from rafthttp.contrib.celery.transport import Transport
from rafthttp.contrib.clients import cluster_for
from rafthttp.contrib.django.layout import Layout
from rafthttp.contrib.options import read_settings
from rafthttp.features.cache.pools import pool_of
from rafthttp.host.place import origin
from rafthttp.http.cluster_url import parse_location

URL = "rafthttp://127.0.0.1:1,127.0.0.1:2"
WSGI = """
import logging
from django.conf import settings
from django.utils.log import configure_logging
configure_logging(settings.LOGGING_CONFIG, settings.LOGGING)
logging.root.addHandler(logging.NullHandler())
logging.root.setLevel(49)
"""


@pytest.fixture(autouse=True)
def _project():
    before = settings._wrapped
    settings._wrapped = UserSettingsHolder(global_settings)
    settings.SECRET_KEY = "secret"
    yield
    settings._wrapped = before


@pytest.mark.wide
@hypothesis_settings(max_examples=25)
@given(
    st.lists(st.sampled_from(["a:1", "10.0.0.1:8101", "[::1]:2"]), unique=True),
    st.text("a0._-", max_size=3),
    st.sampled_from(["{}", " {}\n", '"{}"', '["{}"]', "{0};{0}"]),
    st.sampled_from(["/,", ",", ", "]),
    st.sampled_from(["/key", "/a@b,c"]),
)
def test_a_url_gives_its_parts_back(addresses, app, form, separator, key_file):
    url = form.format(f"rafthttp://{separator.join(addresses)}/{app}?KEY_FILE={key_file}&stale=no")
    assert parse_location(url) == (addresses, app, {"key_file": key_file, "stale": "no"})


@pytest.mark.parametrize(
    "rest", [":hidden@a:1", "u:hidden,x@a:1", "u:hidden?x@a:1", "?password=hidden", "a?x=hidden"]
)
def test_an_error_shows_no_secret(rest):
    with pytest.raises(ConfigError) as refused:
        parse_location(f"rafthttp://{rest}")
    assert "hidden" not in str(refused.value)


@pytest.mark.parametrize("scheme", ["rafthttp://", "rafthtp://", "redis+socket://", ""])
@pytest.mark.parametrize(
    "rest",
    [
        ":hidden?x=y@a:1",
        ":hidden,x@a:1",
        ":hidden/x@a:1",
        "a:1?password=hidden",
        "a:1,password=hidden",
        "a:1/0&password=hidden",
        "a:1?symmetric_encryption_keys=hidden",
    ],
)
def test_a_secret_is_refused_unseen_with_any_scheme(scheme, rest):
    with pytest.raises(ConfigError, match=r"a password|of Redis") as refused:
        parse_location(scheme + rest)
    assert "hidden" not in str(refused.value)


def test_a_comment_in_a_list_is_no_login():
    assert parse_location("http://a:1  # ask ops@example.com").members == ["http://a:1"]


def test_a_storage_may_have_a_scheme_of_its_own():
    class ShopStorage(limits.Storage):
        STORAGE_SCHEME = ("shop",)

    assert ShopStorage("shop://127.0.0.1:1?timeout=2")._cluster is cluster_for(
        "127.0.0.1:1", timeout=2
    )


def test_an_option_replaces_that_of_the_url_under_either_name():
    found = read_settings("CACHES", f"{URL}?timeout=1", {"CALL_TIMEOUT": 2})
    assert found.connection == {"call_timeout": 2}


def test_all_adapters_share_the_clients_of_one_url():
    url = f"{URL}/shop?timeout=2"
    assert {
        django.Cache(url, {})._cluster,
        django.Tasks("default", {"LOCATION": url}).internals.cluster,
        channels.Layer(hosts=[url])._cluster,
        limits.AsyncStorage(f"async+{url}")._cluster,
        Transport(Connection(url)).cluster,
        Backend(Celery(set_as_current=False), url)._cluster,
    } == {cluster_for("127.0.0.1:1,127.0.0.1:2", timeout=2)}


@pytest.mark.slow
async def test_applications_are_kept_apart_also_in_the_role_test(monkeypatch, own_adapters):
    monkeypatch.setenv("RAFTHTTP_ROLE", "test")
    urls = [URL, f"{URL}/1", f"{URL}/2"]
    for url in urls:
        assert await django.Cache(url, {}).aadd("key", url)
        assert await asyncio.to_thread(cachelib.Cache("secret", members=url).add, "key", url)
        assert await limits.AsyncStorage(f"async+{url}").incr("key", 60) == 1
        await channels.Layer(hosts=[url], capacity=1).send("mails", {"type": "mail"})
    await django.Cache(URL, {}).aclear()
    assert [await django.Cache(url, {}).aget("key") for url in urls] == [None, *urls[1:]]
    prefixes = [django.Tasks("default", {"LOCATION": url}).internals.queue_prefix for url in urls]
    assert prefixes == ["django/", "django@1/", "django@2/"]


def test_key_prefixes_share_a_limit_only_within_their_application():
    def find_pool(key_prefix, app):
        return pool_of(Layout(key_prefix, app=app).spaces[0].name)

    assert find_pool("v1", "shop") == find_pool("v2", "shop") != find_pool("v1", "blog")


def test_only_a_url_without_addresses_imports_and_the_logging_stays(monkeypatch, tmp_path):
    (tmp_path / "shop_wsgi.py").write_text(WSGI)
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setattr(origin, "_all_nodes", [])
    monkeypatch.setattr(members, "is_test_process", lambda: False)
    monkeypatch.setattr("django.apps.apps.ready", True)
    settings.WSGI_APPLICATION = "shop_wsgi.application"
    settings.LOGGING = {"version": "configuring with this would fail"}
    before = (logging.root.level, list(logging.root.handlers), settings.LOGGING_CONFIG)
    assert members.find_members(["127.0.0.1:1"], None) == ["127.0.0.1:1"]
    assert "shop_wsgi" not in sys.modules
    with pytest.raises(ConfigError, match="rafthttp member --listen"):
        members.find_members([], None)
    assert sys.modules.pop("shop_wsgi")
    assert before == (logging.root.level, logging.root.handlers, settings.LOGGING_CONFIG)


@pytest.mark.slow
@pytest.mark.parametrize("host", ["127.0.0.1", "localhost"])
def test_a_refused_connection_says_how_to_start_the_member(host, own_adapters):
    address = f"{host}:{free_ports(1)[0]}"
    with pytest.raises(RaftError, match=f"rafthttp member --listen {address}"):
        django.Cache(f"rafthttp://{address}?timeout=2", {}).get("key")
