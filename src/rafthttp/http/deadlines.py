"""Timeouts like `asyncio.timeout`, without a timer for each of them.

A request passes several timeouts, and nearly always leaves them within milliseconds. Their timers
took a tenth of its processor time. Here only a block that still runs at the next sweep gets one.
"""

from __future__ import annotations

import asyncio
from typing import Any, Final

SWEEP_SECONDS: Final = 0.05
"""Longer than a request in one data center, and much shorter than usual timeouts."""


class Deadlines:
    """Makes the timeouts of one owner: `with deadlines.after(seconds): await …`."""

    def __init__(self) -> None:
        self._sweep: _Sweep | None = None

    def after(self, seconds: float) -> Deadline:
        """Return a timeout for the current task. Enter it at once."""
        loop = asyncio.get_running_loop()
        return self._add(loop, loop.time() + seconds)

    def at(self, when: float) -> Deadline:
        """Return a timeout that ends at this time of the event loop's clock. Enter it at once."""
        return self._add(asyncio.get_running_loop(), when)

    def _add(self, loop: asyncio.AbstractEventLoop, when: float) -> Deadline:
        sweep = self._sweep
        if sweep is None or sweep.is_done or sweep.loop is not loop:
            sweep = self._sweep = _Sweep(loop)
        deadline = Deadline(sweep)
        if when > sweep.when:
            sweep.waiting[deadline] = when
        else:
            deadline.start_timer(when)
        return deadline


class _Sweep:
    """Starts the timers of the blocks that have not ended by `when`."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self.loop = loop
        self.when = loop.time() + SWEEP_SECONDS
        self.waiting: dict[Deadline, float] = {}
        self.is_done = False
        loop.call_at(self.when, self._run)

    def _run(self) -> None:
        self.is_done = True
        for deadline, when in self.waiting.items():
            deadline.start_timer(when)


class Deadline:
    """Cancels its task when the time is over, and turns that into `TimeoutError`."""

    __slots__ = ("_cancelling", "_has_expired", "_sweep", "_task", "_timer")

    def __init__(self, sweep: _Sweep) -> None:
        task = asyncio.current_task(sweep.loop)
        assert task is not None, "only a task can time out"
        self._task: asyncio.Task[Any] = task
        self._cancelling = task.cancelling()
        self._sweep = sweep
        self._timer: asyncio.Handle | None = None
        self._has_expired = False

    def __enter__(self) -> None:
        """Do nothing: the time runs already."""

    def __exit__(self, kind: object, error: object, traceback: object) -> None:
        """Raise `TimeoutError`, unless other code has cancelled the task, too."""
        self._sweep.waiting.pop(self, None)
        if self._timer is not None:
            self._timer.cancel()
        is_ours = self._has_expired and self._task.uncancel() <= self._cancelling
        if is_ours and isinstance(error, asyncio.CancelledError):
            raise TimeoutError from error

    def start_timer(self, when: float) -> None:
        """Expire at this time of the event loop's clock."""
        self._timer = self._sweep.loop.call_at(when, self._expire)

    def _expire(self) -> None:
        self._has_expired = True
        self._task.cancel()
