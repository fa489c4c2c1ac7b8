"""Readers on a follower that wait for the leader: how errors reach them."""

import asyncio

import pytest

from rafthttp.raft.errors import ForwardError, Outcome, ShutdownError
from rafthttp.raft.runtime.commands.reads import FollowerReads
from rafthttp.raft.types import Index, Leader, ServerAddress, ServerID

LEADER = Leader(ServerID("n1"), ServerAddress("127.0.0.1:1"))


async def test_closing_fails_readers_whose_request_is_running() -> None:
    """They get a ShutdownError. A CancelledError would look as if they were cancelled."""
    asked = asyncio.Event()

    async def forward(leader: Leader, timeout: float) -> Index:
        del leader, timeout
        asked.set()
        never: asyncio.Future[Index] = asyncio.get_running_loop().create_future()
        return await never

    reads = FollowerReads(forward)
    first = asyncio.create_task(reads.get(lambda: LEADER, 1.0))
    await asked.wait()
    second = asyncio.create_task(reads.get(lambda: LEADER, 1.0))
    await asyncio.sleep(0)
    reads.close(ShutdownError("over"))
    for reader in (first, second):
        with pytest.raises(ShutdownError, match="over"):
            await asyncio.wait_for(reader, 5)


async def test_an_exception_of_forward_read_reaches_only_its_readers() -> None:
    """The application passes `forward_read`. Its errors must not look like a cancellation."""
    asked = asyncio.Event()
    go_on = asyncio.Event()
    results: list[Index | Exception] = [KeyError("no route"), Index(7)]

    async def forward(leader: Leader, timeout: float) -> Index:
        del leader, timeout
        asked.set()
        await go_on.wait()
        result = results.pop(0)
        if isinstance(result, Exception):
            raise result
        return result

    reads = FollowerReads(forward)
    first = asyncio.create_task(reads.get(lambda: LEADER, 1.0))
    await asked.wait()
    second = asyncio.create_task(reads.get(lambda: LEADER, 1.0))
    await asyncio.sleep(0)
    go_on.set()
    with pytest.raises(ForwardError, match="KeyError: 'no route'") as caught:
        await asyncio.wait_for(first, 5)
    assert caught.value.outcome is Outcome.DEFINITE
    assert await asyncio.wait_for(second, 5) == 7
