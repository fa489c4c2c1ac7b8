"""`node.cache` and `client.cache`: what they take, what they refuse, and what comes back."""

import asyncio
import inspect
import itertools
import math
from contextlib import closing
from datetime import timedelta
from decimal import Decimal
from enum import IntEnum, StrEnum

import pytest

from harness.servers.typed_nodes import Empty, EmptyFSM, TypedNodes
from rafthttp import (
    AsyncClient,
    Client,
    Config,
    ConfigError,
    EntryTooLargeError,
    Node,
    ShutdownError,
    StateMachine,
    VersionError,
    recover_cluster,
)
from rafthttp.cache import AsyncCache, Cache
from rafthttp.features.cache.operations import Delete
from rafthttp.features.cluster_state import ClusterState
from rafthttp.http.security.roles import Role, role_key
from rafthttp.raft import FileSnapshotStore, SqliteStore
from rafthttp.state.since import SINCE, Since, version_of

MIB = 1 << 20


class Key(StrEnum):
    VISITS = "visits"


class Level(IntEnum):
    LOW = 1


@pytest.fixture(scope="module")
def client():
    with Node() as node, Client(node) as client:
        yield client


@pytest.fixture
def cache(client):
    client.cache.clear()
    return client.cache


def test_both_classes_have_the_same_calls():
    def calls(kind):
        found = inspect.getmembers(kind, inspect.isfunction)
        return {name: inspect.signature(one).parameters for name, one in found if name[0] != "_"}

    assert calls(Cache) == calls(AsyncCache)


@pytest.mark.parametrize(
    "value",
    [b"", b"i\x00\xff", "", "7", "größe \ud800 \x00", 0, -(2**63), 2**63 - 1, bytes(4 * MIB)],
    ids=lambda value: ascii(value)[:20],
)
def test_a_value_comes_back_with_its_type(cache, value):
    cache.set("key", value)
    for found in (cache.get("key", "missing"), cache.get("key", stale=True)):
        assert (type(found), found) == (type(value), value)


@pytest.mark.parametrize("key", ["", " ", "a\nb\x00", "🔑" * 1024, Key.VISITS], ids=len)
def test_any_text_is_a_key(cache, key):
    assert cache.incr(key) == 1
    assert cache.get_many([key, key]) == {str(key): 1}


@pytest.mark.parametrize("ttl", [90, 90.0, Decimal(90), timedelta(seconds=90), "1m30s", " 90 "])
def test_a_ttl_is_any_duration(cache, ttl):
    cache.set("key", 1, ttl)
    assert 60 < cache.ttl("key") <= 90


@pytest.mark.parametrize(
    ("ttl", "left"),
    [
        *((ttl, math.inf) for ttl in (None, math.inf, timedelta.max, 10**400)),
        *((ttl, None) for ttl in (0, -1, -math.inf, timedelta(days=-1))),
    ],
    ids=lambda one: repr(one)[:20],
)
def test_a_ttl_may_be_endless_or_over(cache, ttl, left):
    cache.set("key", 1, 60)
    cache.set("key", 2, ttl)
    assert cache.ttl("key") == left


def never_sent(request):
    raise AssertionError("it was sent")


@pytest.mark.parametrize(
    ("call", "kind", "text"),
    [
        (lambda c: c.get(b"key"), TypeError, "must be text, not bytes"),
        (lambda c: c.get("k" * 1025), ConfigError, "1025 characters; at most 1024"),
        (lambda c: c.delete("\ud800"), ConfigError, "surrogate"),
        (lambda c: c.get_many("key"), TypeError, "put a single one into a list"),
        (lambda c: c.delete_many(map(str, itertools.count())), EntryTooLargeError, "10000 keys"),
        (lambda c: c.set_many([("a", 1)]), TypeError, "a dictionary, not list"),
        (lambda c: c.set("k", True), TypeError, "not bool"),
        (lambda c: c.set("k", 1.5), TypeError, "not float"),
        (lambda c: c.set("k", None), TypeError, "not NoneType"),
        (lambda c: c.set("k", Level.LOW), TypeError, "not Level"),
        (lambda c: c.set("k", 2**63), OverflowError, r"2\*\*63"),
        (lambda c: c.set("k", bytes(4 * MIB + 1)), EntryTooLargeError, "may have 4194304 bytes"),
        (lambda c: c.set("k", "ä" * (2 * MIB + 1)), EntryTooLargeError, "may have 4194304 bytes"),
        (lambda c: c.set_many(dict.fromkeys("abc", bytes(3 * MIB))), EntryTooLargeError, "several"),
        (lambda c: c.set("k", 1, math.nan), ConfigError, "ttl is nan"),
        (lambda c: c.set("k", 1, True), TypeError, "ttl is True"),
        (lambda c: c.set("k", 1, "soon"), ConfigError, "ttl is 'soon'"),
        (lambda c: c.incr("k", 0.5), TypeError, "must be an integer"),
        (lambda c: c.namespace(""), ConfigError, "is empty"),
        (lambda c: c.namespace("a", size_max=64), ConfigError, "size_max is 64"),
        (lambda c: c.namespace("a", size_max="much"), ConfigError, "size_max is 'much'"),
    ],
)
def test_a_wrong_argument_is_refused_before_anything_is_sent(call, kind, text):
    with pytest.raises(kind, match=text):
        call(Cache(never_sent))


def test_incr_gives_a_ttl_only_to_a_key_that_it_creates(cache):
    with pytest.raises(KeyError, match="visits"):
        cache.incr("visits", create=False)
    assert (cache.incr("visits", ttl=60), cache.incr("visits", -3, ttl=3600)) == (1, -2)
    assert cache.ttl("visits") <= 60


@pytest.mark.slow
def test_an_answer_that_is_too_large_is_refused(cache):
    keys = list("abcdefghi")
    for key in keys:
        cache.set(key, bytes(4 * MIB))
    for stale in (False, True):
        with pytest.raises(EntryTooLargeError, match="Ask for fewer keys"):
            cache.get_many(keys, stale=stale)


async def test_members_and_clients_of_a_cluster_share_the_keys(tmp_path):
    async with TypedNodes(tmp_path, Empty) as nodes:
        first, second, third = nodes.running.values()
        key_file = tmp_path / "key"
        key_file.touch(0o600)
        key_file.write_text(client_key(first))
        async with AsyncClient([third.address], key_file=key_file) as client:
            caches = [one.cache.namespace("shared") for one in (first, second, third, client)]
            counts = await asyncio.gather(*(one.incr("n", ttl=60) for one in caches * 10))
            assert sorted(counts) == list(range(1, 41))
            added = await asyncio.gather(*(one.add("winner", at) for at, one in enumerate(caches)))
            assert added.count(True) == 1
            for one in caches:
                assert await one.get_many(["n", "winner"]) == {"n": 40, "winner": added.index(True)}
            assert await client.cache.get("n") is None


def client_key(node):
    return role_key(node._runner.settings.secret_file.read_text().split()[0], Role.CLIENT)


@pytest.mark.wide
async def test_a_node_without_a_class_can_get_one_later(tmp_path):
    class Tally(StateMachine):
        count: int

    async with Node(data_dir=tmp_path) as node:
        await node.cache.set("key", "kept")
    async with Node(Tally, data_dir=tmp_path) as node:
        assert await node.cache.get("key", stale=True) == "kept"


async def test_a_node_that_cannot_have_a_cache_says_why():
    with pytest.raises(ShutdownError, match="never started"):
        await Node().cache.get("key", stale=True)
    with pytest.raises(TypeError, match="the cache needs a StateMachine"):
        await Node(EmptyFSM()).cache.get("key")


@pytest.mark.wide
async def test_a_write_wakes_nothing_that_waits_for_a_lock_or_a_job(tmp_path):
    async with Node(data_dir=tmp_path) as node:
        await node.cache.set("first", 1)
        waiters = node._typed.fsm.cluster_waiters
        before = waiters.changes
        for number in range(20):
            await node.cache.set("key", number)
            await node._runner.running.features.by_name["cache"].clock.catch_up(5)
        assert waiters.changes - before < 10  # a comparison of the copies also wakes them


async def test_an_operation_of_a_later_version_is_not_written(monkeypatch):
    monkeypatch.setattr(Delete, SINCE, Since(ClusterState.version + 1, {}))
    monkeypatch.setattr("rafthttp.features.cache.operations.ALL_SINCE", version_of(Delete))
    async with Node() as node:
        await node.cache.set("key", 1)
        with pytest.raises(VersionError, match="not all members know it yet"):
            await node.cache.delete("key")
        assert await node.cache.get("key") == 1


@pytest.mark.wide
async def test_the_data_of_a_node_without_a_class_can_be_recovered(tmp_path):
    async with Node(data_dir=tmp_path) as node:
        await node.cache.set("key", "kept")
        members = node.raft.get_configuration().configuration
    with closing(SqliteStore.open(tmp_path, None)) as store:
        snapshots = FileSnapshotStore(tmp_path / "snapshots")
        await recover_cluster(Config(store.node_id), StateMachine, store, snapshots, members)
    async with Node(data_dir=tmp_path) as node:
        assert await node.cache.get("key") == "kept"
