"""`LockBlock`: the `async with` of `Node.lock`, which is cancelled when its lock is lost."""

from __future__ import annotations

import asyncio
from contextlib import AbstractAsyncContextManager
from typing import Any

from rafthttp.raft.errors import LockLostError
from rafthttp.state.hold import Hold
from rafthttp.state.lock import Lock
from rafthttp.state.lock_keeper import LockKeeper


class LockBlock(AbstractAsyncContextManager[Lock]):
    """One `async with node.lock(...)`, on the event loop of its keeper."""

    def __init__(self, keeper: LockKeeper, hold: Hold) -> None:
        self._keeper = keeper
        self._hold = hold
        self._task: asyncio.Task[Any] | None = None
        self._cancelling = 0
        self._is_cancelled = False

    async def __aenter__(self) -> Lock:
        if self._task is not None:
            raise RuntimeError("write node.lock(...) in each `async with`: it cannot be used twice")
        self._task = task = asyncio.current_task()
        assert task is not None
        hold = self._hold
        hold.enter()
        hold.on_lost = self._cancel
        try:
            await self._keeper.take(hold)
        except BaseException:
            hold.leave()
            self._keeper.give_back(hold)
            raise
        self._cancelling = task.cancelling()
        return Lock._of(hold)

    async def __aexit__(self, kind: type[BaseException] | None, *_: object) -> None:
        assert self._task is not None
        hold = self._hold
        is_lost = self._is_cancelled or hold.is_lost()
        released = self._keeper.give_back(hold) if hold.leave() else None
        # As `asyncio.timeout` does: take the own cancellation back, and keep those of others.
        if self._is_cancelled and self._task.uncancel() <= self._cancelling:
            kind = None if kind is asyncio.CancelledError else kind
        if is_lost and kind is None:
            raise self._error() from None
        # The same code in another process would not wait for the release.
        is_calm = not is_lost and kind not in (asyncio.CancelledError, GeneratorExit)
        if hold.timeout == 0 and is_calm and released is not None:
            await asyncio.wait({released}, timeout=self._keeper.timeout)

    def _cancel(self) -> None:
        assert self._task is not None
        self._is_cancelled = True
        self._task.cancel()

    def _error(self) -> LockLostError:
        if self._keeper.is_closed:
            return LockLostError(f"{self._hold.label} was given back, because its node stopped")
        return self._hold.lost_error()
