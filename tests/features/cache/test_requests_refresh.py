"""With `refresh_after`, a `set` is left out only if it would change next to nothing."""

import asyncio
import math
import random
from datetime import timedelta

import pytest

from harness.servers.typed_nodes import Empty
from rafthttp import AsyncClient, Client, ConfigError, Node, Outcome, TimedOutError
from rafthttp.features.cache import operations, requests
from rafthttp.features.cache.arguments import encode_value
from rafthttp.features.cache.handles import AsyncCache
from rafthttp.features.cache.local import table
from rafthttp.features.cache.local.reader import TableReader, Tally
from rafthttp.features.cache.records import NEVER, record_of

SECOND = 10**9
NOW_NS = 5000 * SECOND
"""The time in the log, which is decades from this host's date."""


def refreshing(cache, refresh_after=60):
    return cache.namespace("n", local_reads=True, refresh_after=refresh_after)


class Host:
    """A table that the test fills, and a cluster that only notes what it gets."""

    def __init__(self, monkeypatch):
        self.records = {}
        self.sent = []
        self.reader = TableReader()
        self.root = AsyncCache(self._send, reader=lambda: self.reader)
        self.cache = refreshing(self.root)
        self.error = None
        monkeypatch.setattr(table, "find", lambda _, __, keys: [*map(self.records.get, keys)])
        monkeypatch.setattr(requests, "clock_range", lambda _: (NOW_NS, NOW_NS + SECOND))

    def show(self, key, value, seconds_left):
        deadline_ns = NEVER if seconds_left is None else NOW_NS + int(seconds_left * SECOND)
        self.records[key] = record_of(encode_value(value), deadline_ns, NOW_NS)

    async def _send(self, request):
        self.sent.append(request.operation)
        await asyncio.sleep(0)
        if self.error:
            raise self.error
        return operations.encode_result(
            0 if isinstance(request.operation, operations.Clear) else b"\1"
        )

    async def writes(self, call):
        self.sent.clear()
        await call
        return bool(self.sent)


@pytest.mark.parametrize(
    ("seconds_left", "ttl", "writes"),
    [
        (3600, 3600, False),
        (3542, 3600, False),
        (3541, 3600, True),
        (92, 100, False),
        (91, 100, True),
        (3600, 3599.999, True),
        (3600, 0, True),
        (None, None, False),
        (None, 3600, True),
        (3600, None, True),
    ],
)
async def test_a_deadline_may_only_grow_a_little(monkeypatch, seconds_left, ttl, writes):
    host = Host(monkeypatch)
    host.show("k", "same", seconds_left)
    assert await host.writes(host.cache.set("k", "same", ttl)) == writes


async def test_the_rule_holds_at_any_time_that_the_log_may_have(monkeypatch):
    host = Host(monkeypatch)
    rng = random.Random(0)
    left_out = 0
    for _ in range(500):
        seconds_left = rng.uniform(2, 100)
        ttl = seconds_left + rng.uniform(-2, 8)
        refresh_after = rng.uniform(0, 10)
        host.show("k", 1, seconds_left)
        if not await host.writes(refreshing(host.root, refresh_after).set("k", 1, ttl)):
            left_out += 1
            assert 0 <= rng.random() + ttl - seconds_left < min(refresh_after, ttl / 10)
    assert left_out > 50


async def test_only_a_set_of_equal_values_is_left_out_and_it_counts_as_no_read(monkeypatch):
    host = Host(monkeypatch)
    host.show("a", "1", 600)
    host.show("b", "2", 600)
    assert not await host.writes(host.cache.set_many({"a": "1", "b": "2"}, 600))
    assert await host.writes(host.cache.set_many({"a": "1", "b": "3"}, 600))
    assert list(host.sent[0].values) == ["a", "b"]
    assert await host.writes(host.cache.set("a", b"1", 600))
    assert await host.writes(host.cache.set("missing", "1", 600))
    assert await host.writes(host.cache.add("a", "1", 600))
    assert await host.writes(host.cache.touch("a", 600))
    assert await host.writes(host.root.namespace("n", local_reads=True).set("a", "1", 600))
    assert host.reader.take_report().tallies == {"n": Tally(peeks=4)}


@pytest.mark.parametrize("call", [("set", "k", "other"), ("delete", "k"), ("clear",)])
async def test_a_set_follows_a_write_under_way(monkeypatch, call):
    host = Host(monkeypatch)
    host.show("k", "same", None)
    method, *arguments = call
    earlier = getattr(host.root.namespace("n"), method)(*arguments)
    await asyncio.gather(earlier, host.cache.set("k", "same"))
    assert len(host.sent) == 2
    await asyncio.gather(host.cache.set("another key", 1), host.cache.set("k", "same"))
    assert len(host.sent) == 3


@pytest.mark.parametrize(
    "error", [TimedOutError("no answer", outcome=Outcome.UNKNOWN), asyncio.CancelledError()]
)
async def test_a_set_follows_a_write_of_unknown_outcome(monkeypatch, error):
    host = Host(monkeypatch)
    host.show("k", "same", None)
    host.error = error
    with pytest.raises(type(error)):
        await host.cache.delete("k")
    host.error = None
    assert await host.writes(host.cache.set("k", "same"))
    assert not await host.writes(host.cache.set("k", "same"))


async def test_all_handles_of_a_client_know_the_same_pending_writes():
    async with Node(Empty) as node, AsyncClient(node) as on_loop:
        with Client(node) as blocking:
            for client in (on_loop, blocking):
                assert refreshing(client.cache)._pending is client.internals.own_writes.pending


def test_the_option_is_read_as_people_type_it():
    def read(given):
        return requests.CacheRequests.of("n", None, True, given).refresh_after_ns

    assert {*map(read, (60, 60.0, "60", " 60s ", "1m", timedelta(minutes=1)))} == {60 * SECOND}
    assert {*map(read, (None, 0, "0"))} == {0}
    assert read(math.inf) > 365 * 86400 * SECOND
    for wrong in (-1, "-1", timedelta(-1), True, False, math.nan, "nan", "soon", "", [60]):
        with pytest.raises((ConfigError, TypeError), match="refresh_after"):
            read(wrong)
    with pytest.raises(ConfigError, match="Add local_reads=True"):
        requests.CacheRequests.of("n", None, False, 60)


@pytest.mark.slow
@pytest.mark.parametrize("caller", ["node", "client", "async client"])
async def test_a_real_member_gets_no_entry_for_an_unchanged_value(tmp_path, caller):
    async def writes(value, ttl):
        before = node.process.typed.cluster.state.cache_index
        await refreshing(node.cache).get("k")
        if caller == "client":
            await asyncio.to_thread(refreshing(client.cache).set, "k", value, ttl)
        else:
            await refreshing((node if caller == "node" else on_loop).cache).set("k", value, ttl)
        return node.process.typed.cluster.state.cache_index != before

    async with Node(Empty, data_dir=tmp_path) as node, AsyncClient(node) as on_loop:
        with Client(node) as client:
            for value, ttl in [("a", 600), ("b", 600), ("b", 500), ("b", 600), ("b", None)]:
                assert await writes(value, ttl)
                async with asyncio.timeout(30):
                    while await writes(value, ttl):
                        pass
                assert await node.cache.namespace("n").get("k") == value
