"""Time calls out, without a timer for each of them.

Most calls end within milliseconds, seconds before their deadline. So only a call that is still
waiting at the next sweep gets a timer of its own.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable
from typing import Any, Final, TypeAlias

# Longer than a commit in one data center, and much shorter than usual timeouts.
_SWEEP_SECONDS: Final = 0.05

Expire: TypeAlias = Callable[[asyncio.Future[Any]], None]


class Timeouts:
    """The deadlines of the futures that calls wait for."""

    def __init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._recent: deque[tuple[asyncio.Future[Any], float, Expire]] = deque()
        self._sweep_at: float | None = None

    def add(self, future: asyncio.Future[Any], deadline: float, expire: Expire) -> None:
        """Call `expire(future)` at the deadline, unless the future is done by then."""
        recent = self._recent
        while recent and recent[0][0].done():  # their results may be large
            recent.popleft()
        if self._sweep_at is None:
            self._sweep_at = self._loop.time() + _SWEEP_SECONDS
            self._loop.call_at(self._sweep_at, self._sweep)
        if deadline > self._sweep_at:
            recent.append((future, deadline, expire))
        else:
            self._set_timer(future, deadline, expire)

    def _sweep(self) -> None:
        self._sweep_at = None
        for future, deadline, expire in self._recent:
            if not future.done():
                self._set_timer(future, deadline, expire)
        self._recent.clear()

    def _set_timer(self, future: asyncio.Future[Any], deadline: float, expire: Expire) -> None:
        timer = self._loop.call_at(deadline, _expire_unless_done, expire, future)
        future.add_done_callback(lambda _: timer.cancel())


def _expire_unless_done(expire: Expire, future: asyncio.Future[Any]) -> None:
    if not future.done():  # its timer is cancelled only in the next event-loop iteration
        expire(future)
