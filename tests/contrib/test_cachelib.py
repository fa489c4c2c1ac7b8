"""The class for cachelib, with a real member."""

import json
import random
from datetime import timedelta

import pytest
from cachelib.serializers import BaseSerializer
from flask import Flask

from rafthttp import Client, ConfigError, EntryTooLargeError, Node
from rafthttp.contrib import clients
from rafthttp.contrib.cachelib import Cache
from rafthttp.contrib.signing import Signer, hashed


@pytest.fixture
def raw(monkeypatch):
    with Node() as node, Client(node) as client:
        monkeypatch.setattr(clients, "find_members", lambda *_: node)
        yield client.cache.namespace("cachelib")


@pytest.mark.slow
def test_values_counters_and_timeouts_follow_cachelib(raw):
    cache, sessions = Cache("secret", 50), Cache("secret", namespace="sessions")
    assert cache.set("a", {"b": True}, 0)
    assert cache.add("x" * 2000, None)
    assert not cache.add("a", 1)
    assert (cache.inc("n", 5), cache.dec("n", 2)) == (5, 3)
    assert cache.get_many("a", "n", "missing") == [{"b": True}, 3, None]
    assert raw.ttl("a") == float("inf")
    assert 0 < raw.ttl("n") <= 50
    assert (cache.delete("a"), cache.delete("a"), cache.has("x" * 2000)) == (True, False, True)
    sessions.set("n", "kept")
    assert cache.clear()
    assert (cache.get("n"), sessions.get("n")) == (None, "kept")


def test_a_value_of_another_secret_or_key_is_not_unpickled(raw):
    Cache("first").set("a", "value")
    raw.set("b", raw.get("a"))
    assert (Cache("second").get("a"), Cache("first").get("b")) == (None, None)
    assert not Cache("second").add("a", "new")  # it may be the mutex of a host with a newer key
    assert Cache("first").get("a") == "value"
    with pytest.raises(ConfigError, match="secret_key"):
        Cache(None)


def test_a_prefix_keeps_keys_apart_also_in_clear(raw):
    first, second = (Cache("secret", key_prefix=prefix) for prefix in ("a*", "ab"))
    first.set("k", 1)
    second.set("k", 2)
    assert (first.get("k"), second.get("k")) == (1, 2)
    assert first.clear()
    assert raw.get_many(["a*k", "abk"]) == {"abk": 2}


@pytest.mark.parametrize("start", ["", "p" * 1000, "\ud800", "sha256:"], ids=range(4))
def test_clear_removes_the_hashed_keys_of_its_own_prefix_only(raw, start):
    keys = ["short", "k" * 2000, "\ud800", hashed(f"{start}a*{'k' * 2000}")]
    values = {key: number for number, key in enumerate(keys)}
    first, second = (Cache("secret", key_prefix=start + end) for end in ("a*", "ab"))
    for cache in (first, second):
        cache.set_many(values)
    assert first.get_dict(*keys) == values
    first.clear()
    assert (first.get_dict(*keys), second.get_dict(*keys)) == (dict.fromkeys(keys), values)


def test_a_serializer_replaces_pickle(raw):
    class JSONSerializer(BaseSerializer):
        def dumps(self, value):
            return None if isinstance(value, bytes) else json.dumps(value).encode()

        def loads(self, data):
            return json.loads(data)

    cache = Cache("secret")
    cache.serializer = JSONSerializer()
    cache.set("k", ("a", 1))
    assert raw.get("k").endswith(b'["a", 1]')
    with pytest.raises(TypeError, match="nothing was stored"):
        cache.set("k", b"no JSON")
    assert (cache.get("k"), cache.inc("n"), cache.get("n")) == (["a", 1], 1, 1)


def test_a_value_is_stored_as_in_release_0_6(raw):
    Cache("secret").set_many({"k": "value"})
    assert raw.get("k").hex() == (
        "646a313a1c2276091022d14eff96085463a41b90b15c19ed709cb6daacae1036dc6524e9"
        "80059509000000000000008c0576616c7565942e"
    )


def test_a_call_with_many_keys_is_one_request(raw, monkeypatch):
    requests = []
    send = clients.AdapterCluster._send

    def record(cluster, request):
        requests.append(request)
        return send(cluster, request)

    monkeypatch.setattr(clients.AdapterCluster, "_send", record)
    cache = Cache("secret", key_prefix="p/", local_reads=False)
    raw.set("p/unsigned", b"value")
    assert cache.set_many({"a": [1], "b": 0}, 50) == ["a", "b"]
    assert 0 < raw.ttl("p/a") <= 50
    assert cache.get_many("b", "missing", "a", "unsigned", "b") == [0, None, [1], None, 0]
    assert cache.delete_many("a", "missing", "a") == ["a", "missing", "a"]
    assert cache.get_dict("a", "b") == {"a": None, "b": 0}
    assert (cache.get_many(), cache.set_many({}), cache.delete_many()) == ([], [], [])
    assert len(requests) == 4


@pytest.mark.slow
@pytest.mark.parametrize(("namespace", "left"), [("cachelib", None), ("sessions", "old")])
def test_a_value_that_is_too_large_leaves_no_outdated_one_but_a_session(raw, namespace, left):
    cache = Cache("secret", namespace=namespace, size_max=10_000, key_prefix="p")
    cache.set_many(dict.fromkeys(range(30), 1))
    for size, cause in [(5 << 20, "may have"), (10_000, "has room"), (6000, "beside its small")]:
        cache.set("k", "old")
        with pytest.raises(EntryTooLargeError, match=cause) as caught:
            cache.set("k", bytes(size))
        assert cache.get_many("k", 0) == [left, 1]
        caught.match("nothing was stored" if cause == "may have" else "nothing was changed")
        assert ("The key was then deleted" in str(caught.value)) == (left is None)


@pytest.mark.parametrize("namespace", ["flask_session", "shop/sessions", "sessions/shop"])
def test_sessions_have_the_same_names_as_for_eviction(raw, namespace):
    cache = Cache("secret", namespace=namespace, size_max=10_000)
    cache.set("k", "old")
    with pytest.raises(EntryTooLargeError):
        cache.set("k", bytes(10_000))
    assert cache.get("k") == "old"


class Subclass(Cache):
    def set(self, key, value, timeout=None):
        return super().set(key, value, timeout)


@pytest.mark.slow
@pytest.mark.parametrize("kind", [Cache, Subclass])
@pytest.mark.parametrize(("namespace", "left"), [("cachelib", None), ("sessions", "old")])
def test_set_many_stops_at_a_value_that_is_too_large(raw, kind, namespace, left):
    cache = kind("secret", namespace=namespace)
    cache.set_many({"large": "old", "after": "old"})
    with pytest.raises(EntryTooLargeError):
        cache.set_many({"before": 1, "large": bytes(5 << 20), "after": 2})
    assert cache.get_many("before", "large", "after") == [1, left, left]


def test_calls_for_many_keys_use_the_methods_of_a_subclass(raw):
    class Tenant(Cache):
        def get(self, key):
            return super().get(f"tenant/{key}")

        def set(self, key, value, timeout=None):
            return super().set(f"tenant/{key}", value, timeout)

        def delete(self, key):
            return super().delete(f"tenant/{key}")

    cache = Tenant("secret")
    cache.set_many({"a": 1, "b": 2})
    cache.delete_many("b")
    assert cache.get_many("a", "b") == [1, None]
    assert raw.get_many(["a", "tenant/a", "tenant/b"]) == {"tenant/a": 1}


def test_the_default_timeout_may_be_a_timedelta_with_every_cachelib():
    assert Cache("secret", timedelta(seconds=1.5)).default_timeout == 2


@pytest.mark.slow
def test_exactly_the_key_and_its_fallbacks_are_accepted(raw):
    secrets = ["a", "b", "ab", "ä"]
    for secret in secrets:
        Cache(secret).set(secret, "value")
    generator = random.Random(0)
    for _ in range(20):
        accepted = generator.sample(secrets, generator.randint(1, 4))
        cache = Cache(accepted[0], secret_key_fallbacks=accepted[1:])
        assert {key for key, value in cache.get_dict(*secrets).items() if value} == set(accepted)
    with_text = Cache("new", secret_key_fallbacks="ab")
    assert with_text.get_many(*secrets) == [None, None, "value", None]


@pytest.mark.slow
def test_the_fallbacks_of_flask_apply_to_a_cache_with_the_key_of_the_application(raw):
    Cache("old").set("session", "ada")
    raw.set("unsigned", Signer(lambda: b"").encode("cachelib", "unsigned", "eve"))
    app = Flask("shop")
    app.config.update(SECRET_KEY="new", SECRET_KEY_FALLBACKS=["", b"old"])
    cache = Cache(app.secret_key)
    with app.app_context():
        assert cache.get_many("session", "unsigned") == ["ada", None]
        assert Cache("unrelated").get("session") is None
        assert Cache("new", secret_key_fallbacks=[]).get("session") is None
        cache.set("session", "ann")
    assert Cache("new").get("session") == "ann"
