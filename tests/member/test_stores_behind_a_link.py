"""A running member keeps all its files together when a link in their path is moved."""

import os
import shutil
from pathlib import Path
from types import SimpleNamespace

import pytest

from harness.servers.streaming_clients import Tally
from rafthttp import FSM, Config, ConfigError, Node
from rafthttp.member import member_setup
from rafthttp.member.releases.hold_file import store_hold
from rafthttp.member.stores import open_stores
from rafthttp.raft import FileSnapshotStore, SqliteStore
from rafthttp.raft.errors import DataDirectoryError, SnapshotError


@pytest.fixture
def current(tmp_path, monkeypatch):
    """A link to the first of two releases."""
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    for release in ("one", "two"):
        (tmp_path / release).mkdir()
    (tmp_path / "current").symlink_to("one")
    return tmp_path / "current"


def deploy(current, release="two"):
    current.unlink()
    current.symlink_to(release)


def with_data_dir(directory):
    return {"data_dir": directory}


def with_own_stores(directory):
    return {
        "log_store": SqliteStore.open(directory, "n1"),
        "snapshot_store": FileSnapshotStore(directory / "snapshots"),
    }


def make_node(storage):
    return Node(Tally, id="n1", config=Config("n1", trailing_logs=0), **storage)


@pytest.mark.slow
@pytest.mark.parametrize("storage_in", [with_data_dir, with_own_stores])
@pytest.mark.parametrize("new_release", ["empty", "a copy"])
async def test_writes_and_snapshots_stay_in_the_directory_of_the_start(
    tmp_path, current, storage_in, new_release
):
    old = tmp_path / "one"
    new = tmp_path / "two"
    async with make_node(storage_in(current / "data")) as node:
        await node.call(Tally.add)
        if new_release == "a copy":
            shutil.copytree(old / "data/snapshots", new / "data/snapshots")
        files = set(new.rglob("*"))
        deploy(current)
        await node.call(Tally.add, bytes(1 << 19))
        await node.raft.snapshot()
    async with make_node(storage_in(old / "data")) as node:
        assert await node.call(Tally.add) == 3
    assert set(new.rglob("*")) == files


class Journal(FSM):
    """Keeps its writer open, and reads its file by name for a snapshot."""

    def __init__(self, writer):
        self.writer = writer
        self.before_reading = lambda: None

    def apply(self, log):
        self.writer.write(log.data)

    def snapshot(self):
        return SimpleNamespace(persist=self.persist, release=lambda: None)

    def persist(self, sink):
        self.before_reading()
        sink.write(Path(self.writer.name).read_bytes())

    def restore(self, source):
        raise AssertionError("a single member receives no snapshot")


@pytest.mark.parametrize("storage_in", [with_data_dir, with_own_stores])
@pytest.mark.parametrize("moved", ["before the snapshot", "during the snapshot"])
async def test_a_state_on_disk_is_not_saved_from_a_stale_copy(tmp_path, current, storage_in, moved):
    config = Config("n1", trailing_logs=0, no_snapshot_restore_on_start=True)
    with (current / "journal").open("wb", buffering=0) as writer:
        journal = Journal(writer)
        async with Node(journal, id="n1", config=config, **storage_in(current / "data")) as node:
            await node.apply(b"copied,")
            shutil.copy(current / "journal", tmp_path / "two")
            await node.apply(b"later")
            if moved == "before the snapshot":
                deploy(current)
            else:
                journal.before_reading = lambda: deploy(current)
            with pytest.raises(SnapshotError, match=r"leads to \S+/two/data, but .* \S+/one/data"):
                await node.raft.snapshot()
            journal.before_reading = lambda: None
            deploy(current, "one")
            await node.raft.snapshot()
    store = FileSnapshotStore(tmp_path / "one/data/snapshots")
    (only,) = store.list()
    with store.open(only.id)[1] as state:
        assert state.read().endswith(b"copied,later")


def rename_the_release(current):
    (current.parent / "one").rename(current.parent / "two")
    deploy(current)


def leave_a_link_behind(current):
    (current / "data").rename(current.parent / "two/data")
    (current / "data").symlink_to(current.parent / "two/data")


@pytest.mark.parametrize("storage_in", [with_data_dir, with_own_stores])
@pytest.mark.parametrize("move", [rename_the_release, leave_a_link_behind])
async def test_snapshots_follow_a_renamed_directory(tmp_path, current, storage_in, move):
    config = Config("n1", no_snapshot_restore_on_start=True)
    with (current / "journal").open("wb", buffering=0) as writer:
        storage = storage_in(current / "data")
        async with Node(Journal(writer), id="n1", config=config, **storage) as node:
            move(current)
            await node.apply(b"later")
            await node.raft.snapshot()
    assert len(FileSnapshotStore(tmp_path / "two/data/snapshots").list()) == 1


async def test_a_hold_follows_a_renamed_directory(current):
    async with make_node(with_data_dir(current / "data")) as node:
        store_hold(current / "data", is_held=True)
        rename_the_release(current)
        assert node.process.running.agreement.hold.is_held


async def test_a_state_on_disk_is_not_saved_from_a_copy_with_the_same_path(tmp_path, current):
    config = Config("n1", no_snapshot_restore_on_start=True)
    with (current / "journal").open("wb", buffering=0) as writer:
        async with Node(Journal(writer), id="n1", config=config, data_dir=current / "data") as node:
            (tmp_path / "one").rename(tmp_path / "old")
            (tmp_path / "one/data/snapshots").mkdir(parents=True)
            shutil.copy(tmp_path / "old/journal", tmp_path / "one")
            await node.apply(b"later")
            with pytest.raises(SnapshotError, match="was replaced"):
                await node.raft.snapshot()


async def test_a_hold_stays_if_the_link_is_moved_during_the_start(tmp_path, current, monkeypatch):
    async def open_and_deploy(*arguments):
        opened = await open_stores(*arguments)
        store_hold(tmp_path / "one/data", is_held=True)
        deploy(current)
        return opened

    monkeypatch.setattr(member_setup, "open_stores", open_and_deploy)
    async with make_node(with_data_dir(current / "data")) as node:
        assert node.process.running.agreement.hold.is_held


@pytest.mark.slow
@pytest.mark.parametrize("path", ["absolute", "relative", "in the working directory"])
@pytest.mark.parametrize("cure", [os.rename, shutil.copytree])
async def test_the_next_start_is_refused_while_the_link_leads_to_an_empty_directory(
    tmp_path, current, caplog, monkeypatch, path, cure
):
    async def start_and_add():
        monkeypatch.chdir(current if path == "in the working directory" else tmp_path)
        data_dir = {"absolute": current / "data", "relative": "current/data"}.get(path, "data")
        async with make_node(with_data_dir(data_dir)) as node:
            return await node.call(Tally.add)

    assert [await start_and_add(), await start_and_add()] == [1, 2]
    assert "a link was moved" not in caplog.text
    deploy(current)
    for _ in range(2):
        with pytest.raises(ConfigError, match=f"{tmp_path}/two/data, which is empty.*/one/data"):
            await start_and_add()
    cure(tmp_path / "one/data", tmp_path / "two/data")
    assert await start_and_add() == 3
    assert (f"has written to {tmp_path}/one/data" in caplog.text) == (cure is shutil.copytree)


@pytest.mark.slow
async def test_a_link_that_is_replaced_by_an_empty_directory_is_refused(tmp_path, current):
    async with make_node(with_data_dir(current / "data")):
        pass
    current.unlink()
    current.mkdir()
    with pytest.raises(ConfigError, match=f"still in {tmp_path}/one/data"):
        await make_node(with_data_dir(current / "data")).start()


@pytest.mark.parametrize("open_store", [FileSnapshotStore, with_own_stores])
def test_a_link_to_a_missing_volume_begins_no_empty_store(tmp_path, open_store):
    link = tmp_path / "data"
    link.symlink_to(tmp_path / "volume/data")
    with pytest.raises(DataDirectoryError):
        open_store(link)
    assert not (tmp_path / "volume").exists()
