"""Local reads of real nodes come from the table, and have every write."""

import asyncio
import io
import sys

import pytest

from harness.servers.typed_nodes import Empty, TypedNodes
from harness.servers.worker_nodes import WorkerNode
from harness.waiting import until
from rafthttp import AsyncClient, Client, ConfigError, Node, ShutdownError
from rafthttp.features.cache.feature import CacheFeature
from rafthttp.features.cache.local import keeper, mirror
from rafthttp.features.cache.local.table import find
from rafthttp.features.cache.operations import Fetch
from rafthttp.raft.raft import copy_control, leases_of


def local(owner, **options):
    return owner.cache.namespace("n", local_reads=True, **options)


def in_table(node, *keys):
    return find(node._reader().memory, "n", keys) is not None


async def warm(node, *keys):
    while not in_table(node, *keys):
        await local(node).get_many(keys)
        await asyncio.sleep(0.005)


def metrics(node):
    families = node.process.running.features[CacheFeature].metrics()
    return {one.name: sum(sample[-1] for sample in one.samples) for one in families}


@pytest.mark.slow
@pytest.mark.parametrize("kind", [Node, WorkerNode] if sys.platform == "linux" else [Node])
async def test_each_kind_of_write_is_seen_by_the_next_read(kind, tmp_path):
    async with kind(Empty, data_dir=tmp_path) as node:
        plain = node.cache.namespace("n")  # the writer has not opted in
        for write, value in [
            (lambda: plain.add("k", "é"), "é"),
            (lambda: plain.set("k", b""), b""),
            (lambda: plain.delete("k"), None),
            (lambda: plain.incr("k", 0), 0),
            (lambda: plain.touch("k", 0), None),
            (lambda: plain.set_many({"k": 1}, 600), 1),
            (plain.clear, None),
        ]:
            await warm(node, "k", "missing")
            await write()
            assert await local(node).get("k") == value
            await warm(node, "k", "missing")
            assert await local(node).get("k", "default") == ("default" if value is None else value)
            many = await local(node).get_many(["k", "missing"], stale=True)
            assert many == ({} if value is None else {"k": value})
    with pytest.raises(ShutdownError):
        await local(node).get("k")


@pytest.mark.slow
async def test_clients_read_the_table_and_the_metrics_count_each_read(tmp_path):
    async with Node(Empty, data_dir=tmp_path) as node, AsyncClient(node) as on_loop:
        await local(node).set("k", 1)
        reads = 0
        with Client(node) as client:
            while not metrics(node).get("cache_table_hits"):
                assert await asyncio.to_thread(local(client).get, "k") == 1
                assert await local(on_loop).get("missing") is None
                reads += 1
                await asyncio.sleep(0.01)
            with pytest.raises(RuntimeError, match="would block"):
                local(client).get("k")
        await until(lambda: metrics(node)["cache_hits"] == metrics(node)["cache_misses"] == reads)
        await until(lambda: metrics(node)["cache_lease"])


@pytest.mark.slow
async def test_a_hit_lets_other_tasks_run(tmp_path):
    async with Node(Empty, data_dir=tmp_path) as node:
        await warm(node, "k")
        ran = []
        asyncio.get_running_loop().call_soon(ran.append, True)
        await local(node).get("k")
        assert ran


@pytest.mark.slow
async def test_a_burst_of_large_reads_costs_the_member_no_more_than_one(tmp_path, monkeypatch):
    async with Node(Empty, data_dir=tmp_path) as node:
        await local(node).set_many(dict.fromkeys("ab", bytes(600_000)))
        await warm(node, "a")
        await warm(node, "b")
        assert not in_table(node, "a", "b")
        added, keys = [], [str(one) for one in range(200)]

        def add(_table, _namespace, key, _record, *, is_read):
            if is_read:
                added.append(key)

        monkeypatch.setattr(keeper.SharedTable, "add", add)
        assert await local(node).get_many(map(str, range(257))) == {}
        assert added == []
        reader, holder = node._reader(), node.process.running.features[CacheFeature].holder
        now_ns = mirror.boot_ns() + 10**9
        monkeypatch.setattr(mirror, "boot_ns", lambda: now_ns)
        for _ in range(50):
            reader.ask_for(Fetch("n", keys))
        holder._handle_report(report := reader.take_report())
        holder.fill(Fetch("n", keys))
        assert (len(report.lacking), len(added)) == (2, 256)
        now_ns += 20_000_000
        holder.fill(Fetch("n", ["a"]), Fetch("n", ["b"]))
        assert len(added) == 257


@pytest.mark.slow
async def test_a_namespace_beyond_the_limit_is_read_as_usual_and_named(
    tmp_path, monkeypatch, caplog
):
    monkeypatch.setattr("rafthttp.features.cache.local.holder.NAMESPACES_MAX", 1)
    monkeypatch.setattr("rafthttp.features.cache.local.sharing.NAMESPACES_MAX", 1)
    async with Node(Empty, data_dir=tmp_path) as node:
        await warm(node, "k")
        assert await node.cache.namespace("more", local_reads=True).get("k") is None
        await until(lambda: "'more' gets no local reads" in caplog.text)


@pytest.mark.slow
async def test_an_evicted_key_leaves_the_table_alone(tmp_path):
    async with Node(Empty, data_dir=tmp_path) as node:
        cache = local(node, size_max=500)
        await cache.set_many({"old": 1, "young": 2})
        await warm(node, "old", "young")
        await cache.set("new", 3)
        await until(lambda: in_table(node, "young"))
        assert await cache.get("old") is None


@pytest.mark.slow
async def test_a_restore_and_a_withheld_copy_empty_the_table(tmp_path):
    async with Node(Empty, data_dir=tmp_path) as node:
        await local(node).set("k", "saved")
        await warm(node, "k")
        meta = await node.raft.snapshot()
        with node.raft._driver.snapshots.store.open(meta.id)[1] as source:
            backup = io.BytesIO(source.read())
        await local(node).set("k", "later")
        await warm(node, "k")
        await node.raft.restore(meta, backup)
        await warm(node, "k")
        assert await local(node).get("k") == "saved"
        await warm(node, "k")
        copy_control(node.raft).withhold("it differs")
        assert not in_table(node, "k")
        assert await leases_of(node.raft).request(1 << 63) is None


@pytest.mark.slow
async def test_without_a_local_read_nothing_is_shared(tmp_path):
    async with Node(Empty, data_dir=tmp_path) as node:
        await local(node).set("k", 1)
        assert await node.cache.namespace("n").get("k") == 1
        assert await local(node).ttl("k") == float("inf")
        assert metrics(node)["cache_lease"] == metrics(node)["cache_table_bytes"] == 0
        assert not node.process.typed.cluster.state.shared_namespaces
        with pytest.raises(ConfigError, match="True or False"):
            node.cache.namespace("n", local_reads="false")


async def test_without_memory_for_a_table_reads_go_on(tmp_path, monkeypatch, caplog):
    def fail():
        raise OSError(12, "Cannot allocate memory")

    monkeypatch.setattr(keeper, "SharedTable", fail)
    async with Node(Empty, data_dir=tmp_path) as node:
        assert await local(node).get("k") is None
        await until(lambda: "no local reads until this member restarts" in caplog.text)
        await local(node).set("k", 1)
        assert await local(node).get("k") == 1
        assert leases_of(node.raft).granted_count == 0


@pytest.mark.wide
async def test_three_hosts_see_each_write_at_once_and_an_expiry_for_good(tmp_path):
    async with TypedNodes(tmp_path, Empty) as cluster:
        nodes = list(cluster.running.values())
        for number in range(9):
            await asyncio.gather(*(warm(node, "k") for node in nodes))
            await local(nodes[number % 3]).set("k", number, 1.5)
            assert [await local(node).get("k") for node in nodes] == [number] * 3
        while await nodes[0].cache.namespace("n").get("k") is not None:
            await asyncio.gather(*(local(node).get("k") for node in nodes), asyncio.sleep(0.01))
        assert [await local(node).get("k") for node in nodes] == [None] * 3
