"""A snapshot that is checked while it is read, read into buffers."""

import pytest

from rafthttp.raft.errors import CorruptSnapshotError
from rafthttp.raft.storage.snapshot_files import FileSnapshotStore
from rafthttp.raft.types import Configuration, Server

STATE = b"0123456789"


def saved(directory):
    store = FileSnapshotStore(directory)
    sink = store.create(5, 2, Configuration((Server("n1", "n1:1"),)), 1)
    sink.write(STATE)
    sink.close()
    return store, sink.id


def test_buffers_get_the_state_in_parts(tmp_path):
    store, snapshot_id = saved(tmp_path)
    buffer = bytearray(6)
    with store.open_checking(snapshot_id)[1] as source:
        parts = [bytes(buffer[: source.readinto(buffer)]) for _ in range(3)]
    assert parts == [b"012345", b"6789", b""]


def test_a_buffer_never_gets_the_end_of_a_damaged_state(tmp_path):
    store, snapshot_id = saved(tmp_path)
    (path,) = tmp_path.rglob("state.bin")
    path.write_bytes(STATE[::-1])
    buffer = bytearray(len(STATE))
    with store.open_checking(snapshot_id)[1] as source, pytest.raises(CorruptSnapshotError):
        source.readinto(buffer)
    assert buffer == bytes(len(STATE))
