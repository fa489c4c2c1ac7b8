"""`Call`: one call of a job's function, from its start until its code has really ended.

The function has a task of its own. So whatever it raises, and whatever it does to its task, is its
own result, and is never mistaken for a stop, a timeout or a lost lock. Knows nothing of the log.
"""

from __future__ import annotations

import asyncio
import inspect
import logging
import math
import time
from datetime import datetime
from typing import Final

from rafthttp.raft.supervisor import Supervisor
from rafthttp.state.job import Job
from rafthttp.state.job_exits import exits_as_errors
from rafthttp.state.lock import Lock
from rafthttp.state.runs import Ending

_log: Final = logging.getLogger("rafthttp.jobs")

CLEAN_UP_SECONDS: Final = 5.0
"""How long a function that was cancelled may take to end, before it is cancelled again."""

SLEEP_SECONDS_MAX: Final = 60.0
"""How long to sleep before reading the clock again, which may have been set meanwhile."""


class Call:
    """One call of a job's function.

    Args:
        job: the job.
        lock: the job's lock, which the caller holds.
        due: when the run was due; None if the function does not take that.

    Attributes:
        ending: how the function has ended; None before that, and if it was interrupted.
        error: what it raised.
    """

    def __init__(self, job: Job, lock: Lock, due: datetime | None) -> None:
        self._job, self._lock, self._due = job, lock, due
        self._is_cancelled = False
        self.ending: Ending | None = None
        self.error: BaseException | None = None

    async def run(self, tasks: Supervisor) -> None:
        """Call the function. A cancellation is passed on to it, and raised when it has ended."""
        task = tasks.start(f"calls the job {self._job.name}", self._call())
        try:
            await self._watch(task)
        except (Exception, asyncio.CancelledError):
            await self._end(task)
            raise
        if not task.done():
            self.ending = "timed out"
            await self._end(task)
        elif self.ending is None and not self._lock.cancelled:  # cancelled before it began
            self.ending, self.error = "failed", asyncio.CancelledError()

    async def _call(self) -> None:
        job, lock = self._job, self._lock
        arguments = (lock,) if self._due is None else (lock, self._due)
        try:
            with exits_as_errors():
                if job.is_async:
                    result = job.function(*arguments)
                else:
                    result = await lock.to_thread(job.function, *arguments)
                if inspect.isawaitable(result):
                    result = await result
                while inspect.iscoroutine(result):
                    result = await result
            if inspect.isgenerator(result) or inspect.isasyncgen(result):
                self.error = TypeError("the job returned a generator, whose code has not run")
        except BaseException as error:  # noqa: BLE001 - the job's failure, which is logged
            self.error = error
        # A thread sees the loss of its lock, and may return, before its block is cancelled.
        if not self._is_cancelled and not lock.cancelled:
            self.ending = "done" if self.error is None else "failed"

    async def _watch(self, task: asyncio.Task[None]) -> None:
        """Wait until the function has ended or has had its time. Log if the next run is due."""
        job, loop = self._job, asyncio.get_running_loop()
        deadline, following = loop.time() + job.timeout, math.inf
        if job.schedule is not None and self._due is not None:
            following = job.schedule.following(max(time.time(), self._due.timestamp()))
        left = job.timeout
        while not task.done() and left > 0:
            if time.time() >= following:
                following = math.inf
                _log.warning(
                    "the job %s is still busy with its run of %s, and the next run is due. When it"
                    " has ended, only the latest due run begins. timeout= ends a run that hangs",
                    job.name,
                    self._due,
                )
            seconds = min(left, following - time.time(), SLEEP_SECONDS_MAX)
            await asyncio.wait([task], timeout=seconds)
            left = deadline - loop.time()

    async def _end(self, task: asyncio.Task[None]) -> None:
        """Cancel the function until it has ended, so that it never outlives the lock's block."""
        cancellation: asyncio.CancelledError | None = None
        has_warned = False
        while not task.done():
            self._is_cancelled = True
            task.cancel()
            try:
                await asyncio.wait([task], timeout=CLEAN_UP_SECONDS)
            except asyncio.CancelledError as error:
                cancellation = error
                continue
            if not task.done() and not has_warned:
                has_warned = True
                _log.warning(
                    "the job %s has not ended %g s after it was cancelled, and is cancelled again"
                    " until it ends. Let it raise the CancelledError that it catches",
                    self._job.name,
                    CLEAN_UP_SECONDS,
                )
        if cancellation is not None:
            raise cancellation
