"""`Deadlines` behaves as `asyncio.timeout` does, before and after its sweep."""

from __future__ import annotations

import asyncio

import pytest

from rafthttp.http.deadlines import SWEEP_SECONDS, Deadlines


async def hang(deadlines: Deadlines, seconds: float) -> None:
    with deadlines.after(seconds):
        await asyncio.Event().wait()


async def test_blocks_time_out_at_their_deadlines() -> None:
    deadlines, loop, task = Deadlines(), asyncio.get_running_loop(), asyncio.current_task()
    assert task is not None
    for seconds in (-1, 0.001, 1.2 * SWEEP_SECONDS, 1.2 * SWEEP_SECONDS):
        begin = loop.time()
        with deadlines.after(60), pytest.raises(TimeoutError):
            await hang(deadlines, seconds)
        assert loop.time() - begin > seconds - 0.002
        assert not task.cancelling()


async def test_a_block_that_has_ended_cancels_nothing() -> None:
    deadlines = Deadlines()
    with deadlines.after(0), deadlines.after(1.2 * SWEEP_SECONDS):
        pass
    with pytest.raises(TimeoutError):
        await hang(deadlines, 1.5 * SWEEP_SECONDS)


async def test_a_cancellation_at_the_deadline_stays_a_cancellation() -> None:
    task = asyncio.create_task(hang(Deadlines(), 0))
    while not task.cancelling():  # noqa: ASYNC110 - it lasts one event-loop iteration
        await asyncio.sleep(0)
    assert task.cancel()
    with pytest.raises(asyncio.CancelledError):
        await task


async def test_an_owner_may_move_to_another_event_loop() -> None:
    deadlines = Deadlines()
    for seconds in (0, 1.2 * SWEEP_SECONDS):
        with pytest.raises(TimeoutError):
            await hang(deadlines, seconds)
