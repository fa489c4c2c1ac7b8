"""A conflict with the leader is logged once, and shown while it lasts."""

from rafthttp.raft.errors import LogConflictError
from rafthttp.raft.runtime.peers.log_conflict import LogConflict


def test_a_conflict_is_logged_once_and_ends_with_the_next_commit(caplog):
    text = "the leader contradicts committed entry 57"
    conflict = LogConflict()
    assert conflict.describe(0) is None
    for _ in range(10):
        conflict.note("n2", LogConflictError(text), commit_index=57)
    assert sum(text in message for message in caplog.messages) == 1
    assert conflict.describe(57) == text
    assert conflict.describe(58) is None
