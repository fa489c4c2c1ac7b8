"""`Turns`: wakes up only those waiters of this process whose turn has come."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import suppress


class Turns:
    """Who waits for which claim. It belongs to one copy of the state, and is no part of it.

    Attributes:
        on_hand_over: called whenever a lock passes to a waiter, of any process.
    """

    def __init__(self) -> None:
        self.on_hand_over: Callable[[], None] | None = None
        self._wakes: dict[int, list[Callable[[], None]]] = {}
        self._loop: asyncio.AbstractEventLoop | None = None

    def watch(self, fence: int, wake: Callable[[], None]) -> None:
        """Call `wake` on this event loop when a claim may have become the first, or was removed."""
        self._loop = asyncio.get_running_loop()
        self._wakes.setdefault(fence, []).append(wake)

    def unwatch(self, fence: int, wake: Callable[[], None]) -> None:
        """Undo `watch`."""
        wakes = self._wakes[fence]
        wakes.remove(wake)
        if not wakes:
            del self._wakes[fence]

    def wake(self, fence: int) -> None:
        """Wake up those who wait for one claim."""
        for wake in self._wakes.get(fence, ()):
            wake()

    def hand_over(self, fence: int) -> None:
        """Report that a claim has become the first of its queue."""
        self.wake(fence)
        if self.on_hand_over is not None:
            self.on_hand_over()

    def wake_all(self) -> None:
        """Wake up everybody, as after a snapshot has replaced the state. Any thread may call it."""
        if self._loop is not None:
            with suppress(RuntimeError):  # the event loop has ended
                self._loop.call_soon_threadsafe(self._wake_all)

    def _wake_all(self) -> None:
        for fence in self._wakes:
            self.wake(fence)
