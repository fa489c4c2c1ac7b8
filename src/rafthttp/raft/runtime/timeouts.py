"""Time calls out, without a timer for each of them.

Most calls end within milliseconds, seconds before their deadline. So only a call that is still
waiting at the next sweep gets a timer of its own.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Any, Final, TypeAlias

# Longer than a commit in one data center, and much shorter than usual timeouts.
_SWEEP_SECONDS: Final = 0.05

Expire: TypeAlias = Callable[[asyncio.Future[Any]], None]


class Timeouts:
    """The deadlines of the futures that calls wait for."""

    def __init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._recent: dict[asyncio.Future[Any], tuple[float, Expire]] = {}
        self._timers: dict[asyncio.Future[Any], asyncio.TimerHandle] = {}
        self._sweep_at: float | None = None

    def add(self, future: asyncio.Future[Any], deadline: float, expire: Expire) -> None:
        """Call `expire(future)` at the deadline. The caller calls `remove` once, in any case."""
        if self._sweep_at is None:
            self._sweep_at = self._loop.time() + _SWEEP_SECONDS
            self._loop.call_at(self._sweep_at, self._sweep)
        if deadline > self._sweep_at:
            self._recent[future] = deadline, expire
        else:
            self._timers[future] = self._loop.call_at(deadline, expire, future)

    def remove(self, future: asyncio.Future[Any]) -> None:
        """Forget the deadline of a future."""
        if self._recent.pop(future, None) is None:
            self._timers.pop(future).cancel()

    def _sweep(self) -> None:
        self._sweep_at = None
        for future, (deadline, expire) in self._recent.items():
            self._timers[future] = self._loop.call_at(deadline, expire, future)
        self._recent.clear()
