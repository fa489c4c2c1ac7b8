"""`JobStatus`: what people are shown of a job. Every member computes it from its own copy."""

from __future__ import annotations

import math
from typing import Literal

import msgspec

from rafthttp.state.job import Job
from rafthttp.state.runs import Attempt, Runs


class JobStatus(msgspec.Struct, frozen=True):
    """Where a job runs, how its last attempt went, and when it runs next.

    Attributes:
        name: of the job.
        schedule: for people: "0 3 * * * Europe/London", "every 600 s", "once" or "always".
        runs_on: id of the member that runs the job now.
        last_run: when the latest attempt began, in seconds since 1970.
        last_on: id of the member that made the latest attempt.
        outcome: of the latest attempt; None if there was none. It is "interrupted" if its member
            stopped, died or lost the job's lock.
        error: why the latest attempt failed, in one short line.
        failures: how many attempts in a row have failed or timed out.
        next_run: when the next run is due, or the next attempt, in seconds since 1970.
        is_overdue: whether a run still goes on although the next one is due.
    """

    name: str
    schedule: str
    runs_on: str | None = None
    last_run: float | None = None
    last_on: str | None = None
    outcome: Literal["running", "done", "failed", "timed out", "interrupted"] | None = None
    error: str | None = None
    failures: int = 0
    next_run: float | None = None
    is_overdue: bool = False


def status_of(job: Job, state: Runs, now: float) -> JobStatus:
    """Return the status of a job at a time in seconds since 1970."""
    name, schedule = job.lock_name, job.schedule
    last = state.attempts.get(name)
    following = math.inf if schedule is None else schedule.following(now)
    next_run = None if following == math.inf else following
    if last is None:  # also while a member of an earlier release is in the cluster
        holder = state.claims.get(next(iter(state.queues.get(name, ())), 0))
        run = state.runs.get(name)
        is_running = schedule is None or (run is not None and not run.is_done)
        runs_on = holder.owner if holder is not None and is_running else None
        return JobStatus(job.name, job.schedule_text, runs_on=runs_on, next_run=next_run)
    # The thread of an attempt that has timed out keeps the lock until it returns.
    is_busy = last.ending in (None, "timed out") and state.is_held(name, last.fence)
    is_steady = schedule is None and is_busy and last.is_steady(now)
    return JobStatus(
        job.name,
        job.schedule_text,
        runs_on=last.member if is_busy else None,
        last_run=last.began / 1000,
        last_on=last.member,
        outcome=last.ending or ("running" if is_busy else "interrupted"),
        error=None if is_steady else last.error,
        failures=0 if is_steady else last.failures,
        next_run=last.ended / 1000 + last.pause if last.pause else next_run,
        is_overdue=is_busy and _is_next_due(job, state, last, now),
    )


def _is_next_due(job: Job, state: Runs, last: Attempt, now: float) -> bool:
    run = state.runs.get(job.lock_name)
    if job.schedule is None or run is None:
        return False
    return job.schedule.latest(now) > max(run.due, last.began)
