"""Damaged data of the first key-value service is refused, and changes nothing."""

import io

import msgpack
import pytest

from rafthttp import Log
from rafthttp.legacy.format0 import _SNAPSHOT_BEGIN, _TABLE_BEGIN, OldState
from rafthttp.raft.errors import CorruptLogError, CorruptSnapshotError
from rafthttp.raft.types import LogType


def snapshot(*parts):
    return _SNAPSHOT_BEGIN + b"".join(map(msgpack.packb, parts))


@pytest.fixture
def state():
    state = OldState()
    state.restore(io.BytesIO(snapshot(1, ["kept", b"1"], None)))
    return state


@pytest.mark.parametrize(
    ("data", "says"),
    [
        (b"something else", "no snapshot of the first"),
        (_TABLE_BEGIN + b"\0", "no snapshot of the first"),
        (snapshot(2, ["a", b""]), "its keys cannot be read"),
        (snapshot(1, ["a", b""], None, None), "does not end behind its 1 keys"),
        (snapshot(2, ["a", b""], ["a", b""], None), "does not end behind its 2 keys"),
    ],
    ids=["foreign", "short table", "short", "long", "a key twice"],
)
def test_a_damaged_snapshot_is_refused(state, data, says):
    with pytest.raises(CorruptSnapshotError, match=says):
        state.restore(io.BytesIO(data))
    assert state.values == {"kept": b"1"}


def test_a_foreign_command_is_refused(state):
    with pytest.raises(CorruptLogError, match="entry 5 is no command"):
        state.apply(Log(5, 1, LogType.COMMAND, b"\x01\x03\x00\x04kept"))
    assert state.values == {"kept": b"1"}
