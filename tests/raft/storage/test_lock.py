"""A data directory on a file system that has no locks."""

import errno
import os

import pytest

from rafthttp.raft.errors import DataDirectoryError
from rafthttp.raft.storage import lock


def test_it_is_refused_with_the_cause_and_the_file_is_closed(tmp_path, monkeypatch):
    def lock_file(descriptor):
        opened.append(descriptor)
        raise OSError(errno.ENOLCK, "No locks available")

    opened, closed, close = [], [], os.close
    monkeypatch.setattr(lock, "lock_file", lock_file)
    monkeypatch.setattr(os, "close", lambda number: (closed.append(number), close(number)))
    with pytest.raises(DataDirectoryError, match="cannot be locked: No locks available"):
        lock.DirectoryLock.acquire(tmp_path)
    assert closed[-1:] == opened
