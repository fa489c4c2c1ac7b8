"""Deadlines that share a timer are kept exactly, in virtual time."""

from __future__ import annotations

import asyncio
from contextlib import closing

import pytest

from harness.server_simulator.loop import virtual_loop
from rafthttp.raft.support.timeouts import Timeouts


@pytest.mark.parametrize("timeout", [0.01, 0.05, 3.0])
@pytest.mark.parametrize("takes", [0.001, 1.0, 5.0])
def test_a_call_expires_at_its_deadline_unless_it_has_ended(timeout: float, takes: float) -> None:
    expired: list[float] = []

    async def call(timeouts: Timeouts) -> None:
        future, begin = loop.create_future(), loop.time()
        timeouts.add(future, begin + timeout, lambda _: expired.append(loop.time() - begin))
        await asyncio.sleep(takes)
        future.set_result(None)

    async def run() -> None:
        timeouts = Timeouts()
        await call(timeouts)
        await call(timeouts)
        await asyncio.sleep(10)

    with closing(virtual_loop()) as loop:
        loop.run(run())
    assert [round(each, 3) for each in expired] == ([timeout] * 2 if takes > timeout else [])
