"""A follower whose pings fail names the likely cause, in virtual time."""

import asyncio
from unittest.mock import AsyncMock, Mock

import pytest

from harness.clocks.virtual_time import in_virtual_time
from rafthttp.member.links.dial_watch import DialWatch
from rafthttp.raft.types import Leader


def watch_after_failed_ping(reached):
    raft = Mock(id="n2", current_term=7)
    raft.leader_with_id.return_value = Leader("n1", "n1:80")
    raft.get_configuration().configuration = []
    watch = DialWatch(raft, Mock(find_reached=AsyncMock(return_value=reached)))
    watch.note_failure(7)
    return watch, raft


@pytest.mark.parametrize(
    ("reached", "is_own", "cause"),
    [([], True, "outgoing connections"), (["n3"], False, "on the host of n1")],
)
@in_virtual_time
async def test_a_lasting_fault_is_logged_once_and_ends_with_an_answer(
    caplog, reached, is_own, cause
):
    watch, _ = watch_after_failed_ping(reached)
    await asyncio.sleep(4)
    assert await watch.check() is None
    for _ in range(3):
        await asyncio.sleep(6)
        assert (await watch.check()).is_own == is_own
    assert caplog.text.count(cause) == 1
    watch.note_answer()
    assert await watch.check() is None


@pytest.mark.parametrize(
    ("reached", "term"), [(["n1"], 7), ([], 8)], ids=["the leader answers", "the term is over"]
)
@in_virtual_time
async def test_a_failed_ping_alone_is_no_fault(reached, term):
    watch, raft = watch_after_failed_ping(reached)
    raft.current_term = term
    await asyncio.sleep(6)
    assert await watch.check() is None
