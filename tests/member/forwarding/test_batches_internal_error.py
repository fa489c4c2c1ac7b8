"""A defect in sending a batch ends its calls with an unknown outcome, and is logged."""

import pytest

from rafthttp import Leader, Outcome
from rafthttp.member.forwarding.batches import Forwarder
from rafthttp.raft import ForwardError


def fail_at_once(*_):
    raise KeyError("defect")


async def fail_later(*_):
    raise KeyError("defect")


@pytest.mark.parametrize("send", [fail_at_once, fail_later])
async def test_no_caller_waits_for_its_timeout(send, caplog):
    forwarder = Forwarder(send, pending_bytes_max=1000)
    with pytest.raises(ForwardError, match="internal error: KeyError") as raised:
        await forwarder.apply(Leader("n1", "127.0.0.1:1"), b"command", 30)
    await forwarder.close()
    assert raised.value.outcome is Outcome.UNKNOWN
    assert "1 commands for the leader n1 failed after an internal error" in caplog.text
