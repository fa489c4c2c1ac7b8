"""`Jobs`: functions that run on one process of the cluster at a time (`Node.job`).

Every process has the same jobs. When a run is due, all of them ask for the job's lock. The first
one records in the log that the run has begun, and later that it has ended; the others then find
nothing to do. If the first one dies, its lock goes to the next, which begins the run again.
"""

from __future__ import annotations

import asyncio
import inspect
import logging
import math
import time
from collections.abc import Callable, Coroutine
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Any, Final, NoReturn, Protocol, Self, TypeAlias, TypeVar, overload

from rafthttp.raft.errors import ConfigError, RaftError
from rafthttp.state.cluster import ClusterState
from rafthttp.state.cluster_client import ClusterClient
from rafthttp.state.job_status import JobStatus
from rafthttp.state.lock_keeper import Lock, check_ttl
from rafthttp.state.runs import CLOCK_SECONDS_MAX
from rafthttp.state.schedules import Cron, Every, Once, Schedule

_log: Final = logging.getLogger("rafthttp.jobs")

_PAUSE_SECONDS: Final = 1.0
"""Before a job starts again. After each failure in a row the pause is twice as long."""

_PAUSE_SECONDS_MAX: Final = 60.0
"""The longest pause. A job that ran for longer before it failed begins again with the shortest."""

_SLEEP_SECONDS_MAX: Final = 60.0
"""How long to sleep before reading the clock again, which may have been set meanwhile."""

_STOP_SECONDS_MAX: Final = 5.0
"""How long a stop waits for jobs that were cancelled."""

Plain: TypeAlias = Callable[[Lock], Coroutine[Any, Any, None]]
"""A job that runs all the time, or once."""
Scheduled: TypeAlias = Callable[[Lock, datetime], Coroutine[Any, Any, None]]
"""A job that gets the time at which its run was due."""

_P = TypeVar("_P", bound=Plain)
_S = TypeVar("_S", bound=Scheduled)


class TakeLock(Protocol):
    """Takes a lock; see `Node.lock`."""

    def __call__(self, name: str, *, ttl: float) -> AbstractAsyncContextManager[Lock]:
        """Return the context in which the lock is held."""
        ...


@dataclass(frozen=True, slots=True)
class _Job:
    """A function, and when to run it.

    Attributes:
        name: of the function.
        schedule: None for a job that runs all the time.
        ttl: of the job's lock.
        retry: whether a run that did not end is begun again.
    """

    name: str
    function: Callable[..., Coroutine[Any, Any, None]]
    schedule: Schedule | None
    ttl: float
    retry: bool

    @property
    def lock_name(self) -> str:
        """Name of the job's lock, and of the job in the state."""
        return f"job/{self.name}"

    @property
    def parameters(self) -> list[str]:
        """What the function takes."""
        if self.schedule is None or isinstance(self.schedule, Once):
            return ["lock"]
        return ["lock", "due"]

    def check(self) -> None:
        """Check the function.

        Raises:
            TypeError: it does not take its arguments, or is no `async def`.
        """
        try:
            inspect.signature(self.function).bind(*self.parameters)
            if inspect.iscoroutinefunction(self.function):
                return
        except TypeError:
            pass
        raise TypeError(
            f"write: async def {self.name}({', '.join(self.parameters)}). Code that blocks belongs"
            " into asyncio.to_thread"
        )

    async def call(self, lock: Lock, due: int) -> None:
        """Run the function once."""
        if len(self.parameters) == 1:
            await self.function(lock)
        else:
            await self.function(lock, datetime.fromtimestamp(due / 1000, UTC))


class Jobs:
    """The jobs of an application. `Node.job` is one of these, and is used as a decorator.

    Args:
        cluster: the state that has all runs; None for a node with an `FSM`.
        take_lock: see `TakeLock`.
    """

    def __init__(self, cluster: ClusterClient | None, take_lock: TakeLock) -> None:
        self._cluster = cluster
        self._take_lock = take_lock
        self._jobs: dict[str, _Job] = {}
        self._tasks: set[asyncio.Task[None]] = set()

    @overload
    def __call__(self, function: _P, /) -> _P: ...

    @overload
    def __call__(self, *, once: bool = False, ttl: float = 10.0) -> Callable[[_P], _P]: ...

    @overload
    def __call__(
        self, *, every: float, retry: bool = True, ttl: float = 10.0
    ) -> Callable[[_S], _S]: ...

    @overload
    def __call__(
        self, *, cron: str, retry: bool = True, ttl: float = 10.0
    ) -> Callable[[_S], _S]: ...

    def __call__(
        self,
        function: Any = None,
        *,
        once: bool = False,
        every: float | None = None,
        cron: str | None = None,
        retry: bool = True,
        ttl: float = 10.0,
    ) -> Any:
        """Declare a function that runs on one process of the cluster at a time.

            @node.job(cron="0 3 * * *")
            async def report(lock: Lock, due: datetime) -> None: ...

        Without arguments, the function runs all the time: when it returns, it starts again after a
        second. When it fails, another process starts it, or this one after a pause that grows from
        a second to a minute.

        A run may be repeated after a crash, even if it was complete. `lock.fence`, and for a
        scheduled run `due`, let other services recognise that.

        Args:
            function: the function, for a decorator without arguments. Its name identifies the job,
                so it stays the same in later releases.
            once: run it to its end once in the life of the cluster.
            every: seconds between two runs. They are counted from 1970, so the runs of `every=3600`
                are at full hours.
            cron: a cron expression, in UTC. If several runs were missed, only the latest is made
                up for.
            retry: whether a scheduled run that did not end is begun again.
            ttl: seconds after which another process takes over from one that is silent.

        Raises:
            ConfigError: an argument is out of bounds, or two exclude each other.
            TypeError: the function does not take what it gets, or is no `async def`; or the node
                has no `StateMachine`.
        """
        if self._cluster is None:
            raise TypeError("jobs need a StateMachine; an FSM has no place for them in its log")
        if once + (every is not None) + (cron is not None) > 1:
            raise ConfigError("a job has either once, every or cron")
        check_ttl(ttl)
        schedule: Schedule | None = None
        if once:
            schedule = Once()
        elif every is not None:
            schedule = Every(every)
        elif cron is not None:
            schedule = Cron(cron)

        def declare(function: Any) -> Any:
            self._declare(_Job(function.__name__, function, schedule, ttl, retry))
            return function

        return declare if function is None else declare(function)

    def status(self) -> list[JobStatus]:
        """Return the status of each job that this process has declared, by its own copy."""
        if self._cluster is None:
            return []
        state, now, found = self._cluster.state, time.time(), []
        for job in self._jobs.values():
            holder = state.claims.get(next(iter(state.queues.get(job.lock_name, ())), 0))
            following = math.inf if job.schedule is None else job.schedule.following(now)
            found.append(
                JobStatus(
                    job.name,
                    str(job.schedule or "always"),
                    runs_on=None if holder is None else holder.owner,
                    next_run=None if following == math.inf else following,
                )
            )
        return found

    def start(self) -> None:
        """Run all jobs in the background."""
        for job in self._jobs.values():
            task = asyncio.create_task(self._repeat(job), name=f"job {job.name}")
            self._tasks.add(task)

    async def stop(self) -> None:
        """Cancel all jobs and wait for their end. Idempotent."""
        for task in self._tasks:
            task.cancel()
        if self._tasks:
            _, late = await asyncio.wait(self._tasks, timeout=_STOP_SECONDS_MAX)
            for task in late:
                _log.warning(
                    "the %s has not ended %g s after it was cancelled. The node stops without"
                    " waiting for it, and another process may begin it again",
                    task.get_name(),
                    _STOP_SECONDS_MAX,
                )
        self._tasks.clear()

    async def __aenter__(self) -> Self:
        self.start()
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.stop()

    def _declare(self, job: _Job) -> None:
        job.check()
        if self._tasks:
            raise RuntimeError(f"declare the job {job.name} before its node starts")
        if job.name in self._jobs:
            raise ConfigError(f"there are two jobs {job.name}, and this name identifies a job")
        self._jobs[job.name] = job

    async def _repeat(self, job: _Job) -> None:
        """Run a job as often as it is due, with growing pauses while it fails."""
        pause = _PAUSE_SECONDS
        while True:
            began = time.monotonic()
            try:
                if job.schedule is None:
                    await self._run_always(job)
                seconds = await self._run_latest(job, job.schedule)
                pause = _PAUSE_SECONDS
            except Exception as error:  # noqa: BLE001 - logged: the job starts again
                if time.monotonic() - began > _PAUSE_SECONDS_MAX:
                    pause = _PAUSE_SECONDS
                seconds, pause = pause, min(2 * pause, _PAUSE_SECONDS_MAX)
                _report(job, error, seconds)
            await asyncio.sleep(seconds)

    async def _run_always(self, job: _Job) -> NoReturn:
        async with self._take_lock(job.lock_name, ttl=job.ttl) as lock:
            while True:
                await job.call(lock, 0)
                await asyncio.sleep(_PAUSE_SECONDS)

    async def _run_latest(self, job: _Job, schedule: Schedule) -> float:
        """Run a job if it is due and nobody has. Return the seconds until it may be due again."""
        assert self._cluster is not None
        now = time.time()
        due = schedule.latest(now)
        if self._cluster.state.may_begin(job.lock_name, due, now, again=job.retry):
            async with self._take_lock(job.lock_name, ttl=job.ttl) as lock:
                begun = await self._cluster.call_within(
                    job.ttl, ClusterState.begin, job.lock_name, lock.fence, due, again=job.retry
                )
                if begun == "clock":
                    raise RaftError(
                        f"the clock of this host is over {CLOCK_SECONDS_MAX:g} s ahead of the"
                        " leader's. Set the one that is wrong"
                    )
                if begun == "begun":
                    await job.call(lock, due)
                    await self._cluster.call_within(job.ttl, ClusterState.end, job.lock_name, due)
        return min(max(0.0, schedule.following(now) - time.time()), _SLEEP_SECONDS_MAX)


def _report(job: _Job, error: Exception, seconds: float) -> None:
    """Log why a job did not run, or did not end."""
    if isinstance(error, RaftError):
        _log.warning("the job %s failed, and is tried again in %g s: %s", job.name, seconds, error)
    else:
        _log.error(
            "the job %s failed, and is tried again in %g s", job.name, seconds, exc_info=error
        )
