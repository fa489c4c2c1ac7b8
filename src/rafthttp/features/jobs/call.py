"""`JobCall`: one call of a job's function, from its start until its code and threads have ended.

The function has a task of its own. So whatever it raises, and whatever it does to its task, is its
own result, and is never mistaken for a stop, a timeout or a lost lock. Knows nothing of the log.
"""

from __future__ import annotations

import asyncio
import inspect
import logging
import math
import sys
import threading
import time
import traceback
from collections.abc import Callable
from datetime import datetime
from typing import Final, ParamSpec, TypeVar

from rafthttp.features.jobs.exits import exits_as_errors
from rafthttp.features.jobs.job import Job
from rafthttp.features.jobs.state import Ending
from rafthttp.features.jobs.thread_shortage import (
    THREAD_PAUSE_SECONDS,
    NoThreadError,
    report_no_thread,
)
from rafthttp.features.locks.lock import Lock
from rafthttp.raft.errors import LockLostError, one_line
from rafthttp.raft.support.supervisor import Supervisor

_log: Final = logging.getLogger("rafthttp.jobs")

CLEAN_UP_SECONDS: Final = 5.0
"""How long a function that was cancelled may take to end, before it is cancelled again."""

SLEEP_SECONDS_MAX: Final = 60.0
"""How long to sleep before reading the clock again, which may have been set meanwhile."""

_THREAD_LOOK_SECONDS: Final = 0.05
"""Between two checks whether the threads that a function has left behind have returned."""

_P = ParamSpec("_P")
_R = TypeVar("_R")


class _CallLock(Lock):
    """The job's lock as one call sees it. The runner may keep the lock for the next call.

    Attributes:
        has_ended: whether the function has ended.
    """

    def __init__(self, lock: Lock) -> None:
        super().__init__(lock.name, lock.fence, lock._is_lost)
        self._hold = lock._hold
        self.has_ended = False

    @property
    def cancelled(self) -> bool:
        """See `Lock.cancelled`."""
        return self.has_ended or super().cancelled

    @property
    def has_threads(self) -> bool:
        """Whether a thread of `to_thread` works."""
        return self._hold is not None and self._hold.threads > 0

    async def to_thread(
        self, function: Callable[_P, _R], /, *args: _P.args, **kwargs: _P.kwargs
    ) -> _R:
        """See `Lock.to_thread`."""
        if self.has_ended:
            raise LockLostError(f"the run under {self.name} has ended, and no thread was started")
        return await super().to_thread(function, *args, **kwargs)


class JobCall:
    """One call of a job's function.

    Args:
        job: the job.
        lock: the job's lock, which the caller holds.
        due: when the run was due; None if the function does not take that.

    Attributes:
        ending: how the function has ended; None before that, and if it was interrupted.
        error: what it raised.
        lacks_thread: whether it never began, for lack of a thread. It then has no `ending`.
        stack: where its threads were when it timed out; None if it had none.
    """

    def __init__(self, job: Job, lock: Lock, due: datetime | None) -> None:
        self._job, self._lock, self._due = job, lock, due
        self._given = _CallLock(lock)
        self._is_cancelled = False
        self.lacks_thread = False
        self.stack: str | None = None
        self.ending: Ending | None = None
        self.error: BaseException | None = None

    async def run(self, tasks: Supervisor, on_timeout: Callable[[], None] | None = None) -> None:
        """Call the function. A cancellation is passed on to it, and raised when it has ended.

        `on_timeout` is called at the timeout, because the function may never end. A call that
        `lacks_thread` returns after a pause, so the caller may try again at once.
        """
        task = tasks.start(f"calls the job {self._job.name}", self._call())
        try:
            await self._watch(task)
        except (Exception, asyncio.CancelledError):
            await self._end(task)
            raise
        if self.lacks_thread:
            await asyncio.sleep(THREAD_PAUSE_SECONDS)
        elif self._is_busy(task):
            self.ending, self.stack = "timed out", _stack_of_threads(self._lock)
            if on_timeout is not None:
                on_timeout()
        elif self.ending is None and not self._lock.cancelled:  # cancelled before it began
            self.ending, self.error = "failed", asyncio.CancelledError()
        await self._end(task)

    async def _call(self) -> None:
        job, lock = self._job, self._given
        arguments = (lock,) if self._due is None else (lock, self._due)
        if lock._hold is not None:
            lock._hold.lend()()  # the lock's block waits for this task
        try:
            with exits_as_errors():
                if job.is_async:
                    result = job.function(*arguments)
                else:
                    result = await self._call_on_thread(arguments)
                if inspect.isawaitable(result):
                    result = await result
                while inspect.iscoroutine(result):
                    result = await result
            if inspect.isgenerator(result) or inspect.isasyncgen(result):
                self.error = TypeError("the job returned a generator, whose code has not run")
        except NoThreadError as error:
            self.lacks_thread = True
            report_no_thread(job.name, error)
            return
        except BaseException as error:  # noqa: BLE001 - the job's failure, which is logged
            self.error = error
        # A thread sees the loss of its lock, and may return, before its block is cancelled.
        if not self._is_cancelled and not lock.cancelled:
            self.ending = "done" if self.error is None else "failed"

    async def _call_on_thread(self, arguments: tuple[object, ...]) -> object:
        began = threading.Event()

        def call() -> object:
            began.set()
            return self._job.function(*arguments)

        try:
            return await self._given.to_thread(call)
        except RuntimeError as error:
            if began.is_set():
                raise
            raise NoThreadError(error) from error

    async def _watch(self, task: asyncio.Task[None]) -> None:
        """Wait until the function and its threads have ended or have had their time."""
        job, loop = self._job, asyncio.get_running_loop()
        deadline, following = loop.time() + job.timeout, math.inf
        if job.schedule is not None and self._due is not None:
            following = job.schedule.following(max(time.time(), self._due.timestamp()))
        left = job.timeout
        while self._is_busy(task) and left > 0:
            seconds = min(left, following - time.time(), SLEEP_SECONDS_MAX)
            if task.done():
                await asyncio.sleep(min(seconds, _THREAD_LOOK_SECONDS))
            else:
                await asyncio.wait([task], timeout=seconds)
            self._given.has_ended = task.done()
            if time.time() >= following and self._is_busy(task):
                following = math.inf
                self._report_overrun()
            left = deadline - loop.time()

    def _is_busy(self, task: asyncio.Task[None]) -> bool:
        return not task.done() or self._given.has_threads

    def _report_overrun(self) -> None:
        remedy = "timeout= ends a run that hangs"
        if self._given.has_threads:
            remedy = "Nothing can end its thread: give the calls that block timeouts of their own"
        _log.warning(
            "the job %s is still busy with its run of %s, and the next run is due. When it has"
            " ended, only the latest due run begins. %s",
            self._job.name,
            self._due,
            remedy,
        )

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
        self._given.has_ended = True
        if cancellation is not None:
            raise cancellation


def _stack_of_threads(lock: Lock) -> str | None:
    """Return where the threads of `Lock.to_thread` are, in the format of a traceback."""
    frames, name = sys._current_frames(), f"rafthttp lock {one_line(lock.name)}"
    stacks = [
        "".join(traceback.format_stack(frames[thread.ident])).rstrip()
        for thread in threading.enumerate()
        if thread.name == name and thread.ident in frames
    ]
    return "\n\n".join(stacks) or None
