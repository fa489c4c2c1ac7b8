"""A table gets the keys of its namespaces although no reader has missed them."""

import asyncio
import io

import pytest

from harness.servers.typed_nodes import Empty
from harness.waiting import until
from rafthttp import Node
from rafthttp.features.cache.feature import CacheFeature
from rafthttp.features.cache.local import keeper, loader, mirror
from rafthttp.features.cache.local.table import SharedTable, find
from rafthttp.features.cache.operations import Fetch
from rafthttp.features.cache.records import NEVER
from rafthttp.features.cache.state import CacheState

KEYS = [str(number) for number in range(600)]


def keeper_of(node):
    return node.process.running.features[CacheFeature].holder._keeper


async def share(node, *names):
    await node.cache.get("wait for the cache")
    await node.process.typed.cluster.call_within(30, CacheState.share_cache, list(names))


def has(table, namespace, keys):
    table.publish(NEVER, 0)
    return all(find(table.memory, namespace, [key]) not in (None, [None]) for key in keys)


async def load(node, *names):
    """Return a table into which the key "k" of each namespace was loaded."""
    table = keeper_of(node).open()
    for name in names:
        await node.cache.namespace(name).set("k", 0)
    await share(node, *names)
    await until(lambda: all(has(table, name, "k") for name in names))
    return table


@pytest.fixture
def added(monkeypatch):
    """Return the list of the keys that any table is offered."""
    keys = []
    original = SharedTable.add

    def add(table, namespace, key, record, **options):
        keys.append(key)
        original(table, namespace, key, record, **options)

    monkeypatch.setattr(SharedTable, "add", add)
    return keys


@pytest.mark.slow
async def test_a_write_to_a_shared_namespace_is_in_the_table_when_it_returns(tmp_path):
    async with Node(Empty, data_dir=tmp_path) as node:
        table = await load(node, "n")
        await node.cache.namespace("n").set_many({"a": 1, "b": 2})
        assert has(table, "n", "ab")
        assert not await node.cache.namespace("n").add("a", 3)
        assert has(table, "n", "a")
        await node.cache.namespace("private").set("a", 1)
        assert not has(table, "private", "a")


@pytest.mark.slow
async def test_a_new_table_is_loaded_in_steps_from_the_newest_key_on(tmp_path, added):
    async with Node(Empty, data_dir=tmp_path) as node:
        await node.cache.namespace("n").set_many(dict.fromkeys(KEYS, 1))
        await share(node, "n")
        table = keeper_of(node).open()
        while not added:  # noqa: ASYNC110 - it must look in every turn
            await asyncio.sleep(0)
        assert len(added) == loader._STEP_COST
        await until(lambda: has(table, "n", KEYS))
        assert added == KEYS[::-1]


@pytest.mark.slow
async def test_a_load_ends_although_writes_never_pause(tmp_path, monkeypatch):
    monkeypatch.setattr(mirror, "_WRITES_COST", 0)
    async with Node(Empty, data_dir=tmp_path) as node, asyncio.TaskGroup() as group:
        cache = node.cache.namespace("n")
        await cache.set_many(dict.fromkeys(KEYS, 1))
        await share(node, "n")
        table = keeper_of(node).open()

        async def write():
            while not has(table, "n", KEYS):
                await cache.incr("busy")

        for _ in range(8):
            group.create_task(write())
        await until(lambda: has(table, "n", KEYS))


@pytest.mark.slow
async def test_the_rest_of_a_burst_of_writes_is_loaded_afterwards(tmp_path, added):
    async with Node(Empty, data_dir=tmp_path) as node:
        table = await load(node, "n")
        await node.cache.namespace("n").set_many(dict.fromkeys(KEYS, 1))
        await node.cache.namespace("n").set_many(dict.fromkeys("abc", 1))
        await until(lambda: has(table, "n", [*KEYS, *"abc"]))
        assert added.count("k") == 1
        # A write adds its keys in their order, and the loader begins with the newest.
        assert added.index(KEYS[0]) < added.index(KEYS[-1]) < added.index(KEYS[-2])


async def test_a_clear_spares_other_namespaces_and_frees_its_room(tmp_path, added):
    async with Node(Empty, data_dir=tmp_path) as node:
        table = await load(node, "sessions")
        used_bytes = table.used_bytes
        await load(node, "pages")
        added.clear()
        await node.cache.namespace("pages").clear()
        assert find(table.memory, "sessions", ["k"]) is not None
        assert not has(table, "pages", "k")
        await until(lambda: table.used_bytes == used_bytes)
        assert added == []


@pytest.mark.slow
async def test_an_expired_key_frees_its_room(tmp_path, added):
    async with Node(Empty, data_dir=tmp_path) as node:
        table = await load(node, "n")
        used_bytes = table.used_bytes
        await node.cache.namespace("n").set("brief", 1, 0.05)
        assert "brief" in added
        await until(lambda: table.used_bytes == used_bytes)


@pytest.mark.slow
async def test_a_restored_state_is_loaded_and_mirrored(tmp_path):
    async with Node(Empty, data_dir=tmp_path) as node:
        table = await load(node, "n")
        meta = await node.raft.snapshot()
        with node.raft._driver.snapshots.store.open(meta.id)[1] as source:
            backup = io.BytesIO(source.read())
        await node.cache.namespace("n").delete("k")
        await node.raft.restore(meta, backup)
        await until(lambda: has(table, "n", "k"))
        await node.cache.namespace("n").set("a", 1)
        assert has(table, "n", "a")


@pytest.mark.slow
async def test_a_restarted_member_loads_before_its_first_reader(tmp_path):
    async with Node(Empty, data_dir=tmp_path) as node:
        await load(node, "n")
    async with Node(Empty, data_dir=tmp_path) as node:
        await until(lambda: has(keeper_of(node).table, "n", "k"))


@pytest.mark.slow
async def test_a_table_without_a_reader_is_freed_until_one_comes(tmp_path, monkeypatch):
    monkeypatch.setattr(keeper, "_FIRST_READER_SECONDS", 0)
    async with Node(Empty, data_dir=tmp_path) as node:
        await load(node, "n")
    async with Node(Empty, data_dir=tmp_path) as node:
        await until(lambda: keeper_of(node).table is None)
        table = keeper_of(node).open()
        await until(lambda: has(table, "n", "k"))


@pytest.mark.slow
@pytest.mark.parametrize(("count", "size"), [(200, 5000), (100, 10_000), (1, 1_000_000)])
async def test_one_miss_adds_a_whole_read_of_a_megabyte(tmp_path, monkeypatch, count, size):
    monkeypatch.setattr(mirror, "boot_ns", lambda: 0)
    async with Node(Empty, data_dir=tmp_path) as node:
        table = await load(node, "n")
        keys = KEYS[:count]
        await node.cache.namespace("n").set_many(dict.fromkeys(keys, bytes(size)))
        table.clear()
        keeper_of(node).fill(Fetch("n", KEYS[-20:]), Fetch("n", keys))
        assert has(table, "n", keys)
