"""The errors that a member's caller gets for each HTTP status of the leader, or of a proxy."""

from __future__ import annotations

import pytest

from rafthttp import (
    EntryTooLargeError,
    Leader,
    Outcome,
    RaftError,
    ServerAddress,
    ServerID,
)
from rafthttp.node.forward_messages import ForwardRefusedError, raise_for_status
from rafthttp.raft import ForwardError
from rafthttp.raft.errors import UnknownLeaderError

LEADER = Leader(ServerID("n1"), ServerAddress("127.0.0.1:1"))


@pytest.mark.parametrize(
    ("status", "kind", "outcome"),
    [
        (405, ForwardRefusedError, Outcome.DEFINITE),
        (401, ForwardRefusedError, Outcome.DEFINITE),
        (409, ForwardError, Outcome.UNKNOWN),  # a proxy has sent the request twice
        (413, EntryTooLargeError, Outcome.DEFINITE),
        (503, ForwardError, Outcome.UNKNOWN),
        (500, ForwardError, Outcome.UNKNOWN),
        (502, ForwardError, Outcome.UNKNOWN),
        (504, ForwardError, Outcome.UNKNOWN),
        (204, ForwardError, Outcome.UNKNOWN),
    ],
)
def test_a_status_has_one_error_and_one_outcome(
    status: int, kind: type[RaftError], outcome: Outcome
) -> None:
    with pytest.raises(kind) as caught:
        raise_for_status(LEADER, status, "text")
    assert caught.value.outcome is outcome
    if status == 405:  # from a leader in Go: the caller learns where to send the command
        assert caught.value.leader == LEADER


@pytest.mark.parametrize("status", [409, 503])
def test_a_refusal_is_definite_only_if_the_member_says_so(status: int) -> None:
    with pytest.raises(UnknownLeaderError) as caught:
        raise_for_status(LEADER, status, "closing", nothing_done=True)
    assert caught.value.outcome is Outcome.DEFINITE
    with pytest.raises(ForwardError):
        raise_for_status(LEADER, 502, "a proxy's", nothing_done=True)
