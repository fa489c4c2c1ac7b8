"""`read_back` checks a state while it flushes it, and returns only after both have succeeded."""

import errno
import os
import threading
from hashlib import sha256
from random import Random

import pytest

from rafthttp.raft import FileSnapshotStore
from rafthttp.raft.errors import CorruptSnapshotError, StorageError
from rafthttp.raft.runtime.snapshots.copying import SnapshotTarget
from rafthttp.raft.storage import snapshot_sink, snapshot_state
from rafthttp.raft.types import Configuration, Server

ONE = Configuration((Server("n1", "a:1"),))


@pytest.fixture(params=["by SHA-256", "by CRC-32"])
def sink(tmp_path, request):
    sink = FileSnapshotStore(tmp_path).create(5, 1, ONE, 1)
    if request.param == "by CRC-32":
        sink.expect_read_back()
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


def test_a_snapshot_that_was_read_back_has_its_sha256_and_later_damage_is_found(sink, tmp_path):
    state = write_pieces(sink, Random(1))
    sink.read_back().close()
    sink.close()
    (meta,) = tmp_path.rglob("meta.json")
    assert sha256(state).hexdigest() in meta.read_text()
    (meta.parent / snapshot_state.STATE_FILE).write_bytes(state[::-1])
    with pytest.raises(CorruptSnapshotError, match="wrong checksum"):
        FileSnapshotStore(tmp_path).open(sink.id)


@pytest.mark.parametrize("is_read_back", [False, True])
def test_only_a_snapshot_that_will_be_read_back_gets_a_crc(tmp_path, monkeypatch, is_read_back):
    sizes = []
    monkeypatch.setattr(snapshot_state, "crc32", lambda data, _: sizes.append(len(data)) or 0)
    target = SnapshotTarget(FileSnapshotStore(tmp_path), 5, 1, ONE, 1, is_read_back=is_read_back)
    target.open()
    target.write(bytes(100))
    target.close()
    assert sum(sizes) == (100 if is_read_back else 0)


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
