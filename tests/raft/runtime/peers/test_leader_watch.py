"""A follower relies on a lost knock only while all earlier ones were answered at once."""

import asyncio
from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import pytest

from harness.clocks.virtual_time import in_virtual_time
from rafthttp.raft.config import Config
from rafthttp.raft.runtime.peers import leader_watch
from rafthttp.raft.types import Leader


@pytest.mark.parametrize(("second_knock_seconds", "campaigns"), [(0.001, True), (0.1, False)])
@in_virtual_time
async def test_a_lost_knock_does_not_count_after_a_late_answer(
    monkeypatch, second_knock_seconds, campaigns
):
    answer_seconds = [0.001, second_knock_seconds]  # all later knocks are lost

    async def host_answers(_ip, _port, seconds):
        is_answered = bool(answer_seconds)
        await asyncio.sleep(answer_seconds.pop(0) if is_answered else seconds)
        return is_answered

    monkeypatch.setattr(leader_watch, "host_answers", host_answers)
    clock = asyncio.get_running_loop().time
    core = SimpleNamespace(term=2, last_contact_ns=None, on_leader_vanished=Mock())
    transport = SimpleNamespace(
        find_socket=AsyncMock(return_value=("192.0.2.1", 8100)), received_bytes=lambda _: 0
    )
    watch = leader_watch.LeaderWatch(
        core, transport, lambda: Config("b"), lambda: int(clock() * 1e9), lambda: None
    )
    with pytest.raises(TimeoutError):
        await asyncio.wait_for(watch.run(Leader("a", "a:8100")), 5)
    assert core.on_leader_vanished.called is campaigns
