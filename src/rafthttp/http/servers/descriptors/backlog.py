"""Let the web server accept the connections that wait, before further requests begin.

asyncio does that by itself, but uvloop accepts one connection in each event-loop iteration.
Commands are answered in batches, so their clients send the next requests together, and an iteration
takes milliseconds. The last of 64 new connections would wait a quarter of a second.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Final

DRAIN_SECONDS_MAX: Final = 0.05
"""How long requests wait at most. In this time uvloop accepts some hundred connections."""

REST_SECONDS: Final = 1.0
"""If that was too short, no request waits for this long: a flood must not slow real clients."""


class Backlog:
    """The connections that wait at a listening socket. Needs a running event loop.

    Attributes:
        is_draining: Whether a request must await `drained`.
    """

    def __init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._drained = asyncio.Event()
        self._is_watched = False
        self._rests_until = 0.0
        self.is_draining = False

    def drain(self, has_connections: Callable[[], bool]) -> None:
        """Hold requests from the next iteration on, by which a lone connection is accepted."""
        now = self._loop.time()
        if not self._is_watched and now >= self._rests_until:
            self._is_watched = True
            self._drained.clear()
            self._loop.call_soon(self._check, has_connections, now + DRAIN_SECONDS_MAX)

    async def drained(self) -> None:
        """Wait until a request may begin. Requests on other event loops do not wait."""
        if asyncio.get_running_loop() is self._loop:
            await self._drained.wait()

    def _check(self, has_connections: Callable[[], bool], until: float) -> None:
        now = self._loop.time()
        if now >= until:
            self._rests_until = now + REST_SECONDS
        self.is_draining = self._is_watched = now < until and has_connections()
        if self.is_draining:
            self._loop.call_soon(self._check, has_connections, until)
        else:
            self._drained.set()
