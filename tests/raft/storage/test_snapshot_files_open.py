"""`FileSnapshotStore` where a directory with an open file cannot be renamed, as on Windows."""

import errno
from collections import Counter
from pathlib import Path

import pytest

from rafthttp.raft.errors import StorageError
from rafthttp.raft.storage import snapshot_files
from rafthttp.raft.storage.snapshot_files import FileSnapshotStore
from rafthttp.raft.types import Configuration


@pytest.fixture
def refusals(monkeypatch):
    """Say for each name how many further renames fail."""
    left = Counter()
    real_rename = Path.rename

    def rename(path, target):
        if left[path.name] > 0:
            left[path.name] -= 1
            raise PermissionError(errno.EACCES, "Access is denied")
        return real_rename(path, target)

    monkeypatch.setattr(Path, "rename", rename)
    monkeypatch.setattr(snapshot_files, "OPEN_FILE_ERRORS", (PermissionError,))
    monkeypatch.setattr(snapshot_files, "_RENAME_PAUSES", (0, 0))
    return left


def take(store, index):
    sink = store.create(index, 1, Configuration(()), 1)
    sink.close()
    return sink.id


def test_a_new_snapshot_waits_for_a_virus_scanner(tmp_path, refusals):
    store = FileSnapshotStore(tmp_path)
    sink = store.create(1, 1, Configuration(()), 1)
    refusals[f"{sink.id}.tmp"] = 2
    sink.close()
    assert [meta.id for meta in store.list()] == [sink.id]


def test_an_open_snapshot_keeps_no_older_one_and_goes_with_a_later_one(tmp_path, refusals):
    store = FileSnapshotStore(tmp_path, retain=1)
    refusals[take(store, 1)] = 1
    refusals[take(store, 2)] = 1
    take(store, 3)
    assert [meta.index for meta in store.list()] == [3, 2]
    take(store, 4)
    assert [meta.index for meta in store.list()] == [4]


def test_an_erasure_fails_until_an_older_snapshot_is_closed(tmp_path, refusals):
    store = FileSnapshotStore(tmp_path)
    refusals[take(store, 1)] = 4
    newest = take(store, 2)
    with pytest.raises(StorageError, match=r"is still being read.*Try again"):
        store.erase_older_than(newest)
    store.erase_older_than(newest)
    assert [path.name for path in tmp_path.iterdir()] == [newest]
