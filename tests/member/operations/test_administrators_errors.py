"""An administrator gets 503 if nothing was changed, and 504 if that is not known."""

from types import SimpleNamespace

import pytest

from rafthttp.member.operations.administrators import answer
from rafthttp.raft.errors import MembershipError, Outcome, RaftError, UnknownLeaderError


@pytest.mark.parametrize(
    ("error", "status"),
    [
        (UnknownLeaderError("why"), 503),
        (RaftError("why", outcome=Outcome.DEFINITE), 503),
        (RaftError("why", outcome=Outcome.UNKNOWN), 504),
        (MembershipError("why"), 503),
        (MembershipError("why", address="n2:1", status=403), 503),
        (MembershipError("why", address="n2:1", status=500), 504),
        (MembershipError("why", address="n2:1"), 504),
    ],
)
async def test_the_status_tells_the_outcome(error, status):
    async def fail(node, body):
        raise error

    request = SimpleNamespace(op="leave", body=b"", sender="administrator")
    response = await answer(fail, SimpleNamespace(id="n1"), request)
    assert (response.status, response.body) == (status, b"why")
