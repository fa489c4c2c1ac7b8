"""Flushes on macOS, where only `F_FULLFSYNC` empties the cache of the drive."""

import errno
import fcntl
import os

import pytest

from rafthttp.raft.storage.private_files import sync_directory
from rafthttp.raft.storage.snapshot_files import FileSnapshotStore


def as_on_macos(monkeypatch: pytest.MonkeyPatch, error: int = 0) -> list[str]:
    calls: list[str] = []

    def control(descriptor: int, command: int) -> None:
        calls.append("full")
        if error:
            raise OSError(error, os.strerror(error))

    monkeypatch.setattr(fcntl, "F_FULLFSYNC", 51, raising=False)
    monkeypatch.setattr(fcntl, "fcntl", control)
    monkeypatch.setattr(os, "fsync", lambda _: calls.append("fsync"))
    return calls


@pytest.mark.parametrize(("error", "expected"), [(0, ["full"]), (errno.ENOTSUP, ["full", "fsync"])])
def test_fsync_is_only_for_file_systems_that_refuse(error, expected, tmp_path, monkeypatch) -> None:
    calls = as_on_macos(monkeypatch, error)
    sync_directory(tmp_path)
    assert calls == expected


def test_a_failed_flush_is_not_repeated(tmp_path, monkeypatch) -> None:
    calls = as_on_macos(monkeypatch, errno.EIO)
    with pytest.raises(OSError, match=os.strerror(errno.EIO)):
        sync_directory(tmp_path)
    assert calls == ["full"]


def test_a_snapshot_store_below_the_home_directory_is_flushed(tmp_path, monkeypatch) -> None:
    monkeypatch.setenv("HOME", str(tmp_path))
    calls = as_on_macos(monkeypatch)
    FileSnapshotStore("~/snapshots")
    assert (tmp_path / "snapshots").is_dir()
    assert set(calls) == {"full"}
