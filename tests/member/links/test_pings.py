"""How often a follower pings its leader, in virtual time."""

import asyncio
from unittest.mock import Mock

import pytest

from harness.clocks.virtual_time import in_virtual_time
from rafthttp.http.messages import ForwardResponse
from rafthttp.member.links.pings import ping_leader


@pytest.mark.parametrize(
    ("status", "ping_count"),
    [(200, 120), (401, 2), (403, 2), (405, 1)],
    ids=["twice a second", "no token", "calls are forbidden", "Go is asked once a term"],
)
@in_virtual_time
async def test_a_leader_that_refuses_pings_gets_few_in_a_minute(status, ping_count):
    answer = asyncio.get_running_loop().create_future()
    answer.set_result(ForwardResponse(status, b""))
    leader_client = Mock()
    leader_client.calls.call.return_value = answer
    with pytest.raises(TimeoutError):
        await asyncio.wait_for(ping_leader(Mock(), leader_client, Mock()), 60.25)
    assert leader_client.calls.call.call_count == ping_count
