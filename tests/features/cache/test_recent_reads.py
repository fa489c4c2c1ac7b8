"""Reads reach the log in few entries, by every way to read, and save their keys."""

import asyncio
import sys
from contextlib import asynccontextmanager
from itertools import pairwise
from unittest.mock import Mock, patch

import pytest

from harness.cache.copies import Copies
from harness.clocks.virtual_time import in_virtual_time
from harness.servers.typed_nodes import Empty, TypedNodes
from harness.servers.worker_nodes import WorkerNode
from harness.waiting import until
from rafthttp import AsyncClient, Client, Config, Node, TimedOutError
from rafthttp.features.cache import recent_reads
from rafthttp.features.cache.feature import CacheFeature
from rafthttp.features.cache.namespace import Namespace
from rafthttp.features.cache.recent_reads import RecentReads

LIMIT = 125_000
KEYS = [str(number) for number in range(100)]
VALUES = dict.fromkeys(KEYS, bytes(1000))


@asynccontextmanager
async def writing(error=None):
    """Yield the reads of a member, and the samples that it has proposed, by their times."""
    copies = Copies()
    copies.cache.namespace("full", size_max=LIMIT).set_many(VALUES)
    copies.cache.namespace("roomy").set_many(VALUES)
    entries = {}

    async def call(_function, args, _kwargs, _seconds):
        entries[asyncio.get_running_loop().time()] = args[0]
        if error:
            raise error

    reads = RecentReads(Mock(state=copies.state, calls=Mock(call=call)), 16 << 20)
    async with asyncio.TaskGroup() as group:
        task = group.create_task(reads.write_entries())
        yield reads, entries
        task.cancel()


@pytest.mark.parametrize("error", [None, TimedOutError("no leader")])
@in_virtual_time
async def test_a_member_writes_one_entry_a_second_and_then_rests(error):
    async with writing(error) as (reads, entries):
        for key in KEYS[:40]:
            reads.add("full", [key])
            await asyncio.sleep(0.11)
        await asyncio.sleep(3600)
    assert [key for entry in entries.values() for key in entry["full"]] == KEYS[:40]
    assert [round(after - before, 2) for before, after in pairwise(entries)] == [1] * 5


@in_virtual_time
async def test_young_keys_and_namespaces_with_room_take_no_entry_and_no_place(monkeypatch):
    monkeypatch.setattr(recent_reads, "SAMPLE_KEYS_MAX", 4)
    async with writing() as (reads, entries):
        for old_keys in ([], ["3"]):
            reads.add("roomy", KEYS)
            reads.add("unknown", KEYS)
            for key in KEYS[60:] + old_keys + KEYS[60:]:
                reads.add("full", [key])
            await asyncio.sleep(5)
    assert list(entries.values()) == [{"full": ["3"]}]


def test_a_sample_of_many_prefixes_looks_at_their_pool_once():
    copies = Copies()
    names = [f"django:{number}/other" for number in range(20)]
    for name in names:
        copies.cache.namespace(name, size_max=50_000).set_many(dict.fromkeys("ab", bytes(1000)))
    reads = RecentReads(Mock(state=copies.state), 16 << 20)
    for name in names:
        reads.add(name, ["a"])
    check = Namespace.is_nearly_full
    with patch.object(Namespace, "is_nearly_full", autospec=True, side_effect=check) as spy:
        assert reads.take_sample() == {name: ["a"] for name in names}
    assert spy.call_count <= 2 * len(names)


def space(owner, **options):
    return owner.cache.namespace("n", size_max=LIMIT, **options)


async def check_that_only_these_outlive_a_flood(node, keys):
    state = node._features("the cache")[CacheFeature].state
    await until(lambda: not state.older_keys("n", keys))
    await space(node).set_many({f"new{key}": bytes(1000) for key in KEYS[:50]})
    assert list(await space(node).get_many(KEYS[:40])) == keys


@pytest.mark.slow
@pytest.mark.parametrize("kind", [Node, WorkerNode] if sys.platform == "linux" else [Node])
async def test_every_way_to_read_saves_a_key(kind, tmp_path):
    async with kind(Empty, data_dir=tmp_path) as node:
        await space(node).set_many(VALUES)
        await space(node).get("0")
        await space(node).get("1", stale=True)
        await space(node).get_many(["2", "missing"])
        reader = node._reader()
        await until(lambda: reader.find("n", ["3"]) or reader.count_miss("n"))
        await check_that_only_these_outlive_a_flood(node, KEYS[:4])


@pytest.mark.slow
async def test_reads_of_clients_count():
    async with Node(Empty) as node, AsyncClient(node) as on_loop:
        await space(node).set_many(VALUES)
        await space(on_loop).get("0")
        with Client(node) as client:
            await asyncio.to_thread(space(client).get, "1")
        await check_that_only_these_outlive_a_flood(node, KEYS[:2])


@pytest.mark.wide
async def test_reads_of_the_leader_and_of_followers_count(tmp_path):
    async with TypedNodes(tmp_path, Empty) as nodes:
        await space(nodes.running[0]).set_many(VALUES)
        for number, node in nodes.running.items():
            await space(node).get(KEYS[number])
        await check_that_only_these_outlive_a_flood(nodes.running[0], KEYS[:3])


@pytest.mark.slow
async def test_a_sample_fits_a_low_limit_of_entries():
    keys = [key.ljust(1000) for key in KEYS]
    async with Node(Empty, config=Config(entry_size_bytes_max=16_000)) as node:
        for key in keys:
            await space(node).set(key, 1)
        state = node._features("the cache")[CacheFeature].state
        assert state.older_keys("n", keys[:40]) == keys[:40]
        await space(node).get_many(keys[:40])
        await until(lambda: not state.older_keys("n", keys[:1]))
