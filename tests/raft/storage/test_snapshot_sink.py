"""A snapshot that cannot be read back or described is refused, and leaves nothing behind."""

import errno

import pytest

from rafthttp.raft import FileSnapshotStore, MemorySnapshotStore
from rafthttp.raft.errors import StorageError
from rafthttp.raft.types import Configuration, Server

ONE = Configuration((Server("n1", "a:1"),))


def files(directory):
    return [path for path in directory.rglob("*") if path.is_file()]


def begun(store, configuration=ONE):
    sink = store.create(5, 1, configuration, 1)
    sink.write(b"state")
    return sink


@pytest.mark.parametrize("make", [FileSnapshotStore, lambda _: MemorySnapshotStore()])
def test_a_cancelled_snapshot_cannot_be_read_back(tmp_path, make):
    sink = begun(make(tmp_path))
    sink.cancel()
    with pytest.raises(StorageError, match="has ended"):
        sink.read_back()


def test_a_snapshot_that_is_damaged_before_it_is_read_back_is_not_stored(tmp_path):
    store = FileSnapshotStore(tmp_path)
    sink = begun(store)
    sink.read_back().close()
    (state,) = (path for path in files(tmp_path) if path.read_bytes() == b"state")
    state.write_bytes(b"stale")
    with pytest.raises(StorageError):
        sink.read_back()
    with pytest.raises(StorageError):
        sink.close()
    assert not files(tmp_path)


def test_a_snapshot_is_stored_in_a_file_system_without_modes(tmp_path, monkeypatch):
    def refuse(*_):
        raise OSError(errno.EPERM, "no modes")

    monkeypatch.setattr("pathlib.Path.chmod", refuse)
    store = FileSnapshotStore(tmp_path)
    sink = begun(store)
    sink.close()
    with store.open(sink.id)[1] as state:
        assert state.read() == b"state"


def test_a_description_that_would_be_too_large_to_read_is_not_written(tmp_path, monkeypatch):
    monkeypatch.setattr("rafthttp.raft.storage.snapshot_sink.META_SIZE_BYTES_MAX", 10)
    sink = begun(FileSnapshotStore(tmp_path))
    with pytest.raises(StorageError, match="its configuration is too large"):
        sink.close()
    assert not files(tmp_path)


def test_a_snapshot_whose_description_has_grown_too_large_is_not_listed(tmp_path, monkeypatch):
    begun(FileSnapshotStore(tmp_path)).close()
    assert len(FileSnapshotStore(tmp_path).list()) == 1
    monkeypatch.setattr("rafthttp.raft.storage.snapshot_files.META_SIZE_BYTES_MAX", 10)
    assert not FileSnapshotStore(tmp_path).list()
