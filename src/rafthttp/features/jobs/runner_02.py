"""`UpgradingRunner`: runs a job in a cluster that had members of raft-http 0.2 at its start."""

from __future__ import annotations

import asyncio
from contextlib import suppress

from rafthttp.features.jobs.call import SLEEP_SECONDS_MAX
from rafthttp.features.jobs.job_call import JobCall
from rafthttp.features.jobs.runner import JobRunner
from rafthttp.features.jobs.state import Permit, Runs
from rafthttp.features.locks.lock import Lock


class UpgradingRunner(JobRunner):
    """Uses `Runs.begin` and `Runs.end` until the schedules are declared."""

    _has_seen_upgrade = False
    """The first sleep after the declaration ends at once, as the new rules may make a run due."""
    _is_old_attempt = False
    """An attempt ends by the rules under which it has begun."""
    _pause = 0.0
    """The seconds to wait after an old attempt that has failed."""

    async def _sleep(self, seconds: float) -> None:
        if self._has_seen_upgrade:
            await super()._sleep(seconds)
            return
        with suppress(TimeoutError):
            async with asyncio.timeout(min(seconds, SLEEP_SECONDS_MAX)):
                self._has_seen_upgrade = await self._shared.is_declared.wait()

    def _requested(self, now: float) -> int | None:
        return super()._requested(now) if self._shared.is_declared.is_set() else None

    def _may_begin(self, due: int, now: float) -> bool:
        if self._shared.is_declared.is_set():
            return super()._may_begin(due, now)
        return self._cluster.state.may_begin(self.job.lock_name, due, now, again=self.job.retry)

    async def _begin(self, lock: Lock, due: int | None, has_paused: bool) -> Permit:
        self._is_old_attempt = not self._shared.is_declared.is_set()
        if not self._is_old_attempt:
            return await super()._begin(lock, due, has_paused)
        job = self.job
        if due is None:
            return Permit("begun", failures=self._failures)
        answer = await self._cluster.call_within(
            job.ttl, Runs.begin, job.lock_name, lock.fence, due, again=job.retry
        )
        return Permit(answer, zone=str(job.zone), failures=self._failures)

    async def _attempt(self, lock: Lock, due: int | None, permit: Permit) -> bool:
        self._pause = 0.0
        is_done = await super()._attempt(lock, due, permit)
        if self._pause:
            await asyncio.sleep(self._pause)  # with the lock, as the state has no pauses yet
        return is_done

    async def _end(self, call: JobCall, lock: Lock, due: int | None, pause: float) -> None:
        if not self._is_old_attempt:
            await super()._end(call, lock, due, pause)
            return
        self._pause = pause
        if due is not None and (call.ending == "done" or not self.job.retry):
            await self._cluster.call_within(self.job.ttl, Runs.end, self.job.lock_name, due)
