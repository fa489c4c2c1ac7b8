"""Watching for stuck calls costs nothing while no large call is sent, in virtual time."""

import asyncio
from unittest.mock import Mock

import pytest

from harness.clocks.virtual_time import in_virtual_time
from rafthttp.member.forwarding.streams import CallClient
from rafthttp.member.links.stuck_calls import report_stuck_calls


@in_virtual_time
async def test_a_member_that_forwards_nothing_does_not_wake():
    raft = Mock()
    calls = CallClient(Mock(), needs_receipts=False)
    with pytest.raises(TimeoutError):
        await asyncio.wait_for(report_stuck_calls(raft, calls, Mock()), 60)
    assert raft.mock_calls == []
