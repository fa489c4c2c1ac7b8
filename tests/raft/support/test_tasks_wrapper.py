"""`CoroutineWrapper` behaves like the coroutine that it wraps."""

import asyncio
import inspect

from rafthttp.raft.support.tasks import CoroutineWrapper


async def test_awaiting_it_returns_the_inner_result():
    assert await CoroutineWrapper(asyncio.sleep(0, "result")) == "result"


def test_closing_it_closes_the_inner_coroutine():
    inner = asyncio.sleep(0)
    CoroutineWrapper(inner).close()
    assert inspect.getcoroutinestate(inner) == inspect.CORO_CLOSED
