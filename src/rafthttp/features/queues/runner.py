"""`TaskRunner`: consumes the queues of this process's tasks, and calls each as a job is called."""

from __future__ import annotations

import asyncio
import inspect
import logging
import math
import time
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from functools import partial
from threading import Event
from typing import Any, Final

from rafthttp.features.jobs.call import JobCall
from rafthttp.features.jobs.job import Job, is_async
from rafthttp.features.jobs.jobs import Jobs
from rafthttp.features.jobs.runner import pause_after, short_error
from rafthttp.features.jobs.task_settings import STOP_SECONDS
from rafthttp.features.locks.hold import Hold
from rafthttp.features.locks.leases import Lease
from rafthttp.features.locks.lock import Lock
from rafthttp.features.queues import calls, records
from rafthttp.features.queues.arguments import TaskSignature
from rafthttp.features.queues.consumer import Delivery, QueueConsumer
from rafthttp.features.queues.running import running_task
from rafthttp.features.queues.state import QueueState
from rafthttp.raft.errors import one_line
from rafthttp.raft.support.supervisor import Supervisor
from rafthttp.raft.support.tasks import post, start_task
from rafthttp.state.builtin_client import ClusterClient

_log: Final = logging.getLogger("rafthttp.queues")

_LEAVE_SECONDS: Final = 0.6
"""How long a stop waits for the cluster. A member process has 0.8 s more than its tasks."""

_REMINDER_SECONDS: Final = 60.0
"""Between two log lines about messages whose arguments do not fit one task."""


@dataclass(frozen=True, slots=True)
class Task:
    """A function with the arguments of `Node.task`."""

    function: Callable[..., Any]
    signature: TaskSignature
    attempts: int
    timeout: float
    concurrency: int


class TaskRunner:
    """Runs the tasks of this process, from one start to the next stop.

    Args:
        declared: the tasks, by their queues.
        cluster: has the table of the application's state machine.
        tasks: owns the runs.
        jobs: starts and stops this runner, and has its settings.
    """

    def __init__(
        self,
        declared: Mapping[str, Task],
        cluster: ClusterClient[QueueState],
        tasks: Supervisor,
        jobs: Jobs,
    ) -> None:
        self._declared = declared
        self._fsm = cluster.fsm
        self._tasks = tasks
        self._jobs = jobs
        self._stop_seconds = jobs.task_settings.stop_seconds
        ttl = jobs.task_settings.ttl
        self._consumer = (
            QueueConsumer(self._take) if ttl is None else QueueConsumer(self._take, ttl=ttl)
        )
        self._runs: set[asyncio.Task[None]] = set()
        self._timed_out_at: dict[int, float] = {}
        """By their deliveries, the runs that go on after their timeout."""
        self._is_stopping = False
        self._is_stop_requested = False
        self._has_cancelled_runs = False
        self._has_abandoned_thread = False
        self._remind_at: dict[str, float] = {}

    async def run(self, ask: calls.Ask) -> None:
        """Work until cancelled. Then end the runs, and return their messages."""
        limits = {queue: task.concurrency for queue, task in self._declared.items()}
        self._consumer.set_prefetch(limits, min(sum(limits.values()), records.HELD_MAX))
        consuming = start_task(self._consumer.run(ask, self._tasks.owner))
        try:
            await asyncio.shield(consuming)
        finally:
            try:
                await self._stop(consuming)
            finally:
                consuming.cancel()

    def is_stuck(self, seconds: float) -> bool:
        """Return whether a run has ignored its timeout for so long."""
        return min(self._timed_out_at.values(), default=math.inf) + seconds <= time.monotonic()

    @property
    def has_healthy_runs(self) -> bool:
        """Whether a task runs that has not timed out."""
        return len(self._runs) > len(self._timed_out_at)

    def stop_taking(self) -> None:
        """Begin no further task, and let the running ones go on."""
        self._is_stopping = True
        self._consumer.set_prefetch((), 0)

    async def _stop(self, consuming: asyncio.Task[None]) -> None:
        self._is_stopping = True
        self._is_stop_requested = self._jobs.is_stop_requested
        if consuming.done():  # its lease runs out, which counts as a loss
            self._cancel_runs()
            return
        # Without a quorum, an idle process should not sit out a long stop timeout.
        deadline = time.monotonic() + (self._stop_seconds if self._runs else STOP_SECONDS)
        if self._runs:
            await self._end_runs()
        if not self._has_abandoned_thread:  # else its message stays held as long as the lease lasts
            self._consumer.leave()
            left = max(deadline - time.monotonic(), 0)
            await asyncio.wait([consuming], timeout=left + _LEAVE_SECONDS)

    async def _end_runs(self) -> None:
        if self._is_stop_requested:
            self._consumer.begin_stop()
        else:
            self._consumer.set_prefetch((), 0)
        seconds = self._stop_seconds if self.has_healthy_runs else 0
        _, left = await asyncio.wait(self._runs, timeout=seconds)
        if left:
            self._cancel_runs()
            await asyncio.wait(left)

    def _cancel_runs(self) -> None:
        self._has_cancelled_runs = True
        for run in self._runs:
            run.cancel()

    def _take(self, delivery: Delivery) -> None:
        if self._is_stopping:
            self._consumer.requeue(delivery.number)
            return
        task = self._declared[delivery.queue]
        run = self._tasks.start(
            f"runs the task {task.signature.name}", self._attempt(task, delivery)
        )
        self._runs.add(run)
        run.add_done_callback(self._runs.discard)
        run.add_done_callback(lambda _: self._timed_out_at.pop(delivery.number, None))

    async def _attempt(self, task: Task, delivery: Delivery) -> None:
        rules, returned = self._fsm.rules.of[self._fsm.application._prefix], Event()
        try:
            values = task.signature.read(delivery.body, rules.table)
        except Exception as error:  # noqa: BLE001 - also of the application's annotations
            self._put_off(task, delivery, error)
            return
        job, hold = self._jobs.wrapped(_job_of(task, values, returned)), _endless_hold(delivery)
        call = JobCall(job, Lock._of(hold), None)

        def gives_up() -> bool:
            return call.ending is not None or self._has_cancelled_runs

        try:
            retried_queue = delivery.queue if delivery.attempts else None
            with running_task(gives_up, retried_queue=retried_queue):
                await call.run(self._tasks, partial(self._count_failure, task, delivery, job, call))
        except asyncio.CancelledError:
            text = "the stop interrupts the task %s (message %d). Unless it ends, it runs again"
            _log.warning(text, job.name, delivery.message)
            raise
        finally:
            # Nothing can cancel a thread. Until it returns, the message must go to nobody else.
            ended, loop = asyncio.Event(), asyncio.get_running_loop()
            hold.give_back = partial(post, loop, ended.set)
            try:
                if not hold.leave():
                    await ended.wait()
            finally:
                if call.ending is None and returned.is_set():  # its thread outlasted a stop
                    call.ending = "done"
                if hold.threads:
                    self._has_abandoned_thread = True
                else:
                    self._settle(task, delivery, job, call)

    def _settle(self, task: Task, delivery: Delivery, job: Job, call: JobCall) -> None:
        if call.ending == "done":
            self._consumer.ack(delivery.number)
        elif call.ending == "failed":
            self._count_failure(task, delivery, job, call)
        elif call.ending == "timed out" or self._is_stop_requested:  # a timeout has counted before
            self._consumer.requeue(delivery.number)
        else:
            self._consumer.settle(delivery.number, "lost", error="an error has ended its worker")

    def _count_failure(self, task: Task, delivery: Delivery, job: Job, call: JobCall) -> None:
        attempt, error = delivery.attempts + 1, short_error(job, call) or ""
        is_last, pause = attempt >= task.attempts, pause_after(attempt)
        fate = _dead(delivery) if is_last else f"It is tried again in {pause:g} s"
        if call.ending == "timed out":
            self._timed_out_at[delivery.number] = time.monotonic()
            fate = f"Once this run or its process has ended: {fate}"
        _log.error(
            "the task %s %s in attempt %d of %d (message %d). %s",
            job.name,
            call.ending,
            attempt,
            task.attempts,
            delivery.message,
            fate,
            exc_info=call.error,
        )
        if call.stack is not None:
            text = "the task %s timed out, and keeps message %d until its thread returns:\n%s"
            _log.error(text, job.name, delivery.message, call.stack)
        count = self._consumer.time_out if call.ending == "timed out" else self._consumer.settle
        count(delivery.number, "dead" if is_last else "retry", pause, error)

    def _put_off(self, task: Task, delivery: Delivery, error: Exception) -> None:
        is_last = self._consumer.refuse(delivery, str(error))
        if is_last or time.monotonic() >= self._remind_at.get(delivery.queue, -math.inf):
            self._remind_at[delivery.queue] = time.monotonic() + _REMINDER_SECONDS
            _log.error(
                "the arguments of message %d do not fit the task %s of this release: %s. %s",
                delivery.message,
                task.signature.name,
                one_line(str(error)),
                _dead(delivery)
                if is_last
                else "It waits for about an hour for a release that fits",
            )


def _dead(delivery: Delivery) -> str:
    return f"It is a dead letter, and `rafthttp queue revive {delivery.queue}` lets it run again"


def _job_of(task: Task, values: tuple[Any, ...], returned: Event) -> Job:
    """Return a job that calls a task with these arguments. A thread that succeeds sets an event."""
    keywords = task.signature.method.signature.keywords
    args = values[: len(values) - len(keywords)]
    kwargs = dict(zip(keywords, values[len(args) :], strict=True))

    def on_thread(_: Lock) -> object:
        result = task.function(*args, **kwargs)
        if not inspect.isawaitable(result):
            returned.set()
        return result

    async def on_loop(_: Lock) -> object:
        return await task.function(*args, **kwargs)

    function = on_loop if is_async(task.function) else on_thread
    return Job(task.signature.name, function, None, math.inf, retry=True, timeout=task.timeout)


def _endless_hold(delivery: Delivery) -> Hold:
    """Return a hold that counts the threads of one run. A task goes on if its consumer is lost."""
    hold = Hold(f"task/{delivery.number}", math.inf, None)
    hold.lease = Lease(hold.name, "", delivery.number, math.inf, math.inf, math.inf, is_first=True)
    hold.enter()
    return hold
