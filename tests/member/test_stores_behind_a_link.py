"""A running member keeps all its files together when a link in their path is moved."""

import shutil

import pytest

from harness.servers.streaming_clients import Tally
from rafthttp import Config, Node
from rafthttp.raft import FileSnapshotStore, SqliteStore
from rafthttp.raft.errors import DataDirectoryError


def with_data_dir(directory):
    return {"data_dir": directory}


def with_own_stores(directory):
    return {
        "log_store": SqliteStore.open(directory, "n1"),
        "snapshot_store": FileSnapshotStore(directory / "snapshots"),
    }


def make_node(storage):
    return Node(Tally, id="n1", config=Config("n1", trailing_logs=0), **storage)


@pytest.mark.parametrize("storage_in", [with_data_dir, with_own_stores])
@pytest.mark.parametrize("new_release", ["empty", "a copy"])
async def test_writes_and_snapshots_stay_in_the_directory_of_the_start(
    tmp_path, storage_in, new_release
):
    old = tmp_path / "one"
    new = tmp_path / "two"
    current = tmp_path / "current"
    old.mkdir()
    new.mkdir()
    current.symlink_to(old)
    async with make_node(storage_in(current / "data")) as node:
        await node.call(Tally.add)
        if new_release == "a copy":
            shutil.copytree(old / "data/snapshots", new / "data/snapshots")
        files = set(new.rglob("*"))
        current.unlink()
        current.symlink_to(new)
        await node.call(Tally.add, bytes(1 << 19))
        await node.raft.snapshot()
    async with make_node(storage_in(old / "data")) as node:
        assert await node.call(Tally.add) == 3
    assert set(new.rglob("*")) == files


@pytest.mark.parametrize("open_store", [FileSnapshotStore, with_own_stores])
def test_a_link_to_a_missing_volume_begins_no_empty_store(tmp_path, open_store):
    link = tmp_path / "data"
    link.symlink_to(tmp_path / "volume/data")
    with pytest.raises(DataDirectoryError):
        open_store(link)
    assert not (tmp_path / "volume").exists()
