"""`PauseWait`: connects a run of a task or job with its calls that wait for the end of a pause.

The calls may wait on any thread. The runner learns from this object that the run's time does not
count, and ends the waiting when its process stops.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import suppress

from rafthttp.raft.errors import PausedError
from rafthttp.support.waiters import Waiters


class RunPutBack(BaseException):
    """A run waits for the end of a pause, and its process stops. Another process will run it.

    The run's own `except Exception` does not catch this, so it cannot skip the refused command.
    """


class PauseWait:
    """The waiting of one run, or of all runs of a worker.

    Args:
        is_paused: returns whether this process's copy shows a pause. Any thread may call it.

    Attributes:
        calls: each call is in this set from its first wait for the pause until it ends.
        has_waited: whether a call has waited since the runner last cleared this.
        is_stopped: whether the process stops, so that no call may wait.
        has_put_back: whether a call has raised `RunPutBack`.
    """

    def __init__(self, is_paused: Callable[[], bool] = lambda: False) -> None:
        self.is_paused = is_paused
        self.calls: set[object] = set()
        self.has_waited = False
        self.is_stopped = False
        self.has_put_back = False
        self._stopping = Waiters()

    @property
    def holds_run(self) -> bool:
        """Whether its own call waits, or there is a pause, in which it may wait for another run."""
        return bool(self.calls) or self.is_paused()

    def explains(self, error: BaseException) -> bool:
        """Return whether a pause that still lasts is the likely cause of a run's error."""
        is_refusal = isinstance(error, PausedError) or isinstance(error.__cause__, PausedError)
        return (is_refusal or self.has_waited) and self.is_paused()

    def stop(self) -> None:
        """Let each call that waits, now or later, raise `RunPutBack`."""
        self.is_stopped = True
        self._stopping.wake()

    def note_waiting(self, call: object) -> None:
        """Note that a call must wait for the end of the pause, or raise `RunPutBack`."""
        if self.is_stopped:
            self.has_put_back = True
            raise RunPutBack
        self.calls.add(call)
        self.has_waited = True

    async def sleep(self, seconds: float) -> None:
        """Sleep for these seconds, or until the process stops."""
        with suppress(TimeoutError):
            async with asyncio.timeout(seconds):
                await self._stopping.until(lambda: self.is_stopped)
