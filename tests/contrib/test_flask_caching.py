"""Flask-Caching, which moves by its settings, with a real member."""

import flask_caching
import pytest
from flask import Flask

from rafthttp import Client, ConfigError, Node
from rafthttp.contrib import clients, options
from rafthttp.raft.support.log_limit import LogLimit


@pytest.fixture
def client(monkeypatch):
    with Node() as node, Client(node) as client:
        monkeypatch.setattr(clients, "find_members", lambda *_: node)
        yield client


def create_cache(**settings):
    app = Flask("shop")
    app.config.update(SECRET_KEY="secret", CACHE_TYPE="rafthttp.contrib.flask_caching.Cache")
    app.config.update(settings)
    return flask_caching.Cache(app)


@pytest.mark.slow
def test_the_type_alone_is_enough_to_memoize(client):
    cache = create_cache()
    computed = []

    @cache.memoize()
    def double(number):
        computed.append(number)
        return 2 * number

    assert [double(1), double(2), double(1)] == [2, 4, 2]
    cache.delete_memoized(double)
    assert double(1) == 2
    assert computed == [1, 2, 1]


def test_the_url_the_prefix_and_the_timeout_come_from_the_settings(client):
    cache = create_cache(
        CACHE_REDIS_URL="rafthttp:///shop", CACHE_KEY_PREFIX="p:", CACHE_DEFAULT_TIMEOUT=5000
    )
    cache.set("k", 1)
    assert 4000 < client.cache.namespace("cachelib@shop").ttl("p:k") <= 5000


def test_values_survive_a_change_of_the_secret_key_also_outside_a_request(client):
    create_cache(SECRET_KEY="old").set("k", "value")
    assert create_cache(SECRET_KEY_FALLBACKS=["old"]).get("k") == "value"
    assert create_cache().get("k") is None


def test_each_setting_for_redis_gives_one_warning_without_its_value(monkeypatch, caplog):
    monkeypatch.setattr(options, "_log_limit", LogLimit(float("inf")))
    for _ in range(2):
        create_cache(
            CACHE_REDIS_URL="rafthttp://",
            CACHE_REDIS_PASSWORD="hunter2",
            CACHE_OPTIONS={"socket_timeout": 1},
        )
    first, second = caplog.messages
    assert "CACHE_REDIS_PASSWORD" in first
    assert "socket_timeout" in second
    assert "hunter2" not in caplog.text


@pytest.mark.parametrize(
    ("settings", "message"),
    [
        ({"SECRET_KEY": None}, "set SECRET_KEY"),
        ({"CACHE_REDIS_URL": "redis://127.0.0.1:1/0"}, "still that of Redis"),
        ({"CACHE_OPTIONS": {"members": "127.0.0.1:port"}}, "entry 1 is not HOST:PORT"),
    ],
)
def test_a_setting_that_cannot_work_fails_at_the_start(settings, message):
    with pytest.raises(ConfigError, match=message):
        create_cache(**settings)
