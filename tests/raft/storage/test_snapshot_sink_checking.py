"""`read_back` checks a state while it flushes it, and returns only after both have succeeded."""

import errno
import os
import threading
from random import Random

import pytest

from rafthttp.raft import FileSnapshotStore
from rafthttp.raft.errors import StorageError
from rafthttp.raft.storage import snapshot_sink, snapshot_state
from rafthttp.raft.types import Configuration, Server

ONE = Configuration((Server("n1", "a:1"),))


@pytest.fixture
def sink(tmp_path):
    sink = FileSnapshotStore(tmp_path).create(5, 1, ONE, 1)
    yield sink
    sink.cancel()


def write_pieces(sink, random):
    """Write a piece that goes to the file, then some that may stay in the buffer."""
    sizes = [70_000, *random.choices([0, 1, 60_000, 300_000], k=random.randrange(5))]
    pieces = [random.randbytes(size) for size in sizes]
    for piece in pieces:
        sink.write(piece)
    return b"".join(pieces)


def raising(error):
    def fail(*_):
        raise error

    return fail


def assert_is_given_up(sink, directory):
    assert "rafthttp-check" not in [thread.name for thread in threading.enumerate()]
    with pytest.raises(StorageError):
        sink.close()
    assert not list(directory.iterdir())


@pytest.mark.parametrize("seed", range(6))
def test_what_was_written_is_read_back(sink, seed):
    state = write_pieces(sink, Random(seed))
    for _ in range(2):
        with sink.read_back() as file:
            assert file.read() == state


@pytest.mark.parametrize("seed", range(6))
def test_a_bit_that_has_changed_before_the_flush_is_found(sink, tmp_path, seed):
    random = Random(seed)
    write_pieces(sink, random)
    (path,) = tmp_path.rglob(snapshot_state.STATE_FILE)
    state = bytearray(path.read_bytes())
    state[random.randrange(len(state))] ^= 1 << random.randrange(8)
    path.write_bytes(state)
    with pytest.raises(StorageError, match="wrong checksum"):
        sink.read_back()
    assert_is_given_up(sink, tmp_path)


def test_the_error_of_the_flush_is_reported_if_the_check_fails_too(sink, tmp_path, monkeypatch):
    full = OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
    monkeypatch.setattr(snapshot_sink, "flush", raising(full))
    monkeypatch.setattr(snapshot_state, "open_whole", raising(OSError(errno.EIO, "unreadable")))
    with pytest.raises(StorageError, match=full.strerror):
        sink.read_back()
    assert_is_given_up(sink, tmp_path)


def test_an_interrupted_flush_gives_the_snapshot_up(sink, tmp_path, monkeypatch):
    write_pieces(sink, Random(1))
    monkeypatch.setattr(snapshot_sink, "flush", raising(KeyboardInterrupt()))
    with pytest.raises(KeyboardInterrupt):
        sink.read_back()
    assert_is_given_up(sink, tmp_path)


def test_a_snapshot_is_given_up_if_no_thread_can_check_it(sink, tmp_path, monkeypatch):
    monkeypatch.setattr(snapshot_state, "run_on_thread", raising(RuntimeError("no new thread")))
    with pytest.raises(StorageError, match="no new thread"):
        sink.read_back()
    assert_is_given_up(sink, tmp_path)


def test_a_check_that_fails_after_the_flush_has_ended_still_counts(sink, tmp_path, monkeypatch):
    """The check runs as late as it can: when the sink waits for it."""
    monkeypatch.setattr(snapshot_state, "run_on_thread", lambda check, _: check)
    monkeypatch.setattr(snapshot_state, "open_whole", raising(OSError(errno.EIO, "unreadable")))
    with pytest.raises(StorageError, match="unreadable"):
        sink.read_back().close()
    assert_is_given_up(sink, tmp_path)
