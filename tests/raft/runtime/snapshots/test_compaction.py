"""The leader keeps the log for members that get a snapshot, within limits, and then cuts it."""

import asyncio
import shutil
from contextlib import asynccontextmanager, closing
from types import SimpleNamespace

import pytest

from harness.clocks.virtual_time import in_virtual_time
from rafthttp import FSM, BytesSnapshot, Config
from rafthttp.raft.runtime.snapshots import send
from rafthttp.raft.runtime.snapshots.catching_up import SILENT_SECONDS
from rafthttp.raft.storage.memory import MemoryStore
from rafthttp.raft.storage.sqlite import SqliteStore
from rafthttp.testing import Cluster

MIB = 1 << 20


class Counter(FSM):
    count = 0
    restores = 0

    def apply(self, log):
        self.count += 1

    def snapshot(self):
        return BytesSnapshot(b"%d" % self.count)

    def restore(self, source):
        self.restores += 1
        self.count = int(source.read())


class Store(MemoryStore):
    is_full = False

    def has_room(self, spare_bytes):
        assert spare_bytes > 0, "the next snapshot needs space"
        return not self.is_full


class Scene:
    """A leader that keeps no trailing entries, and new members whose restore waits."""

    def __init__(self, cluster, leader):
        self.cluster = cluster
        self.leader = leader
        self.store = cluster.stores["n1"]

    async def write(self, count=3):
        """Apply commands, take a snapshot, and return its index."""
        await asyncio.gather(*(self.leader.apply(b"+") for _ in range(count)))
        return (await self.leader.snapshot()).index

    async def join(self, name):
        """Add a member. Return the index of its snapshot, and what lets its restore end."""
        index = await self.write()
        restorer = (await self.cluster.start(name))._driver.restorer
        restore = restorer.restore_state_machine
        begun = asyncio.Event()
        may_end = asyncio.Event()

        async def slowly(*arguments, **options):
            begun.set()
            await may_end.wait()
            await restore(*arguments, **options)

        restorer.restore_state_machine = slowly
        await self.leader.add_nonvoter(name, self.cluster.address(name))
        await begun.wait()
        return index, may_end.set

    def has_caught_up_with_one_snapshot(self, name):
        fsms = self.cluster.fsms
        return (fsms[name].restores, fsms[name].count) == (1, fsms["n1"].count)


@asynccontextmanager
async def leading(**settings):
    config = Config(
        trailing_logs=0,
        heartbeat_timeout=20,
        election_timeout=20,
        leader_lease_timeout=20,
        **settings,
    )
    async with Cluster(Counter, 1, make_store=lambda _: Store(), config=config) as cluster:
        yield Scene(cluster, await cluster.leader(timeout=100))


@pytest.mark.parametrize("seconds", [1, 12], ids=["within the timeout", "beyond it"])
@in_virtual_time
async def test_a_slow_restore_needs_one_snapshot(seconds):
    async with leading() as scene:
        index, end_restore = await scene.join("n2")
        for _ in range(3):
            await asyncio.sleep(seconds)
            newest = await scene.write()
            assert scene.store.first_index() == index + 1
        end_restore()
        await asyncio.sleep(6)
        assert scene.has_caught_up_with_one_snapshot("n2")
        assert scene.store.first_index() == newest + 1


@in_virtual_time
async def test_a_transfer_that_outlasts_its_timeout_gets_more_time(monkeypatch):
    read = send._FileSource.read

    async def slowly(source, size):
        await asyncio.sleep(15)
        return await read(source, size)

    monkeypatch.setattr(send._FileSource, "read", slowly)
    async with leading() as scene:
        await scene.write()
        await scene.cluster.start("n2")
        await scene.leader.add_nonvoter("n2", scene.cluster.address("n2"))
        for _ in range(8):
            await scene.write()
            await asyncio.sleep(6)
        assert scene.has_caught_up_with_one_snapshot("n2")


@pytest.mark.interpreted
@in_virtual_time
async def test_the_log_stays_while_the_member_fetches_it():
    async with leading(append_entries_max=1, inflight_appends_max=1) as scene:
        _, end_restore = await scene.join("n2")
        await scene.write(20)
        inbound = scene.cluster.rafts["n2"]._driver.inbound
        receive = inbound.on_append_entries
        later = asyncio.get_running_loop().call_later
        inbound.on_append_entries = lambda *arguments: later(0.2, receive, *arguments)
        end_restore()
        firsts = []
        for _ in range(3):
            await asyncio.sleep(1)
            assert await scene.write(1) > scene.store.first_index()
            firsts.append(scene.store.first_index())
        assert firsts[0] < firsts[1] < firsts[2]
        await asyncio.sleep(6)
        assert scene.has_caught_up_with_one_snapshot("n2")


@in_virtual_time
async def test_no_log_is_kept_for_a_member_that_is_down(caplog):
    async with leading() as scene:
        await scene.write()
        await scene.leader.add_nonvoter("n2", scene.cluster.address("n2"))
        for _ in range(10):
            await asyncio.sleep(2)
            newest = await scene.write()
            assert scene.store.first_index() == newest + 1
        assert "No snapshot could be sent to n2" in caplog.text


@in_virtual_time
async def test_each_member_keeps_its_own_part():
    async with leading() as scene:
        first, end_first = await scene.join("n2")
        second, end_second = await scene.join("n3")
        newest = await scene.write()
        assert scene.store.first_index() == first + 1
        for name, end_restore, index in ("n2", end_first, second), ("n3", end_second, newest):
            end_restore()
            await asyncio.sleep(1)
            assert scene.has_caught_up_with_one_snapshot(name)
            assert scene.store.first_index() == index + 1


@pytest.mark.parametrize("cause", ["death", "removal", "another leader", "full disk"])
@in_virtual_time
async def test_the_kept_log_is_cut_without_a_further_snapshot(cause, caplog):
    async with leading() as scene:
        index, _ = await scene.join("n2")
        newest = await scene.write()
        await asyncio.sleep(1)
        assert scene.store.first_index() == index + 1
        if cause == "death":
            await scene.cluster.stop("n2")
            await asyncio.sleep(SILENT_SECONDS)
        elif cause == "removal":
            await scene.leader.remove_server("n2")
        elif cause == "another leader":
            await scene.cluster.start("n3")
            await scene.leader.add_voter("n3", scene.cluster.address("n3"))
            await scene.leader.leadership_transfer()
        else:
            scene.store.is_full = True
        await asyncio.sleep(1)
        assert scene.store.first_index() == newest + 1
        assert ("for n2: the leader's disk is nearly full" in caplog.text) == (cause == "full disk")


@in_virtual_time
async def test_the_limit_in_bytes_ends_it_and_kept_bytes_cause_no_snapshots(caplog):
    caplog.set_level("INFO", "rafthttp.raft.snapshots")
    async with leading(catch_up_bytes_max="6MiB", snapshot_threshold_bytes="2MiB") as scene:
        index, end_restore = await scene.join("n2")
        caplog.clear()
        for _ in range(6):
            assert scene.store.first_index() == index + 1
            await scene.leader.apply(bytes(MIB))
            await asyncio.sleep(0.5)
        assert caplog.text.count("Took snapshot") == 3
        assert caplog.text.count("raise Config.catch_up_bytes_max") == 1
        assert scene.store.first_index() == scene.leader.applied_index + 1
        end_restore()
        await asyncio.sleep(1)
        assert scene.cluster.fsms["n2"].count == scene.cluster.fsms["n1"].count


def test_a_database_leaves_room_for_its_reserve_and_a_snapshot(tmp_path, monkeypatch):
    disk = SimpleNamespace(free=100 * MIB)
    with closing(SqliteStore.open(tmp_path, "n1")) as store:
        monkeypatch.setattr(shutil, "disk_usage", lambda _: disk)
        assert store.has_room(20 * MIB)
        assert not store.has_room(21 * MIB)
        monkeypatch.setattr(store, "_reusable_bytes", lambda: 32 * MIB)
        assert store.has_room(21 * MIB), "the file does not grow"
        disk.free = 47 * MIB
        assert not store.has_room(0)
