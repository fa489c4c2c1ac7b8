"""Summarize the jobs and locks in one member's copy of the state, for operators.

A summary has a bounded size, however many jobs and claims there are and however long their texts
are: the command line of every release reads at most 1 MiB of an overview. Texts are shortened here,
and escaped by the code that shows them. This module has no clock and no network.
"""

from __future__ import annotations

import heapq
from collections.abc import Sequence
from typing import Final
from zlib import crc32

from msgspec import Struct
from msgspec.structs import replace

from rafthttp.state.builtin.locks import Claim
from rafthttp.state.builtin.runs import Runs
from rafthttp.state.jobs.status import JobStatus

JOBS_MAX: Final = 100
"""JSON needs at most 6 bytes for a character, so that these jobs take less than 700 kB."""
LOCKS_MAX: Final = 10

_NAME_LENGTH_MAX: Final = 200
_ERROR_LENGTH_MAX: Final = 300
_YEAR_10000: Final = 253_402_300_800
"""A later time, from a huge `every`, cannot be written as a date."""


class JobSummary(Struct, frozen=True):
    """The jobs that a member has declared.

    Attributes:
        total: how many there are.
        failing: how many have failed or timed out since their last success.
        overdue: how many still run although their next run is due.
        listed: the first 100: the failing ones, the overdue ones, the interrupted ones, and the
            rest by name.
    """

    total: int
    failing: int
    overdue: int
    listed: list[JobStatus]


class AwaitedLock(Struct, frozen=True):
    """A lock that has waiters. A time is None if a member of an earlier release kept it unknown.

    Attributes:
        holder: the id of the node or client that holds it.
        holder_age: seconds since the holder asked for it, so its own wait is included.
        waiters: how many requests wait for it.
        first_waiter: the id of the node or client that gets it next.
        longest_wait: seconds since the first waiter asked for it.
    """

    name: str
    holder: str
    holder_age: float | None
    waiters: int
    first_waiter: str
    longest_wait: float | None


class LockSummary(Struct, frozen=True):
    """The locks of the application. Those of jobs are left out: members wait for them on purpose.

    Attributes:
        held: how many locks are held.
        awaited: how many of them have waiters.
        waiters: how many requests wait for any of them.
        listed: the 10 with the longest waits, the longest first.
    """

    held: int
    awaited: int
    waiters: int
    listed: list[AwaitedLock]


def summarize(
    state: Runs, jobs: Sequence[JobStatus], unix_now: float
) -> tuple[JobSummary, LockSummary]:
    """Summarize the declared jobs and the locks of a copy. Call it on the node's event loop."""
    first = heapq.nsmallest(JOBS_MAX, jobs, key=_rank)
    failing, overdue = sum(job.failures > 0 for job in jobs), sum(job.is_overdue for job in jobs)
    summary = JobSummary(len(jobs), failing, overdue, [_shortened(job) for job in first])
    return summary, _locks(state, jobs, unix_now)


def _rank(job: JobStatus) -> tuple[bool, bool, bool, str]:
    return not job.failures, not job.is_overdue, job.outcome != "interrupted", job.name


def _shortened(job: JobStatus) -> JobStatus:
    return replace(
        job,
        name=_short(job.name),
        schedule=_short(job.schedule),
        runs_on=job.runs_on and _short(job.runs_on),
        last_on=job.last_on and _short(job.last_on),
        next_run=None if (job.next_run or 0) >= _YEAR_10000 else job.next_run,
        error=job.error and _short(job.error, _ERROR_LENGTH_MAX),
    )


def _locks(state: Runs, jobs: Sequence[JobStatus], unix_now: float) -> LockSummary:
    claims, queues = state.claims, state.queues
    # The prefix alone is no proof: an application may have its own lock "job/17". The state also
    # has the jobs that only other members have declared.
    of_jobs = {f"job/{job.name}" for job in jobs}.union(state.runs, state.attempts)
    awaited = [queue for name, queue in queues.items() if len(queue) > 1 and name not in of_jobs]
    listed: list[AwaitedLock] = []
    # Fences are in the order of the requests, also where the times are unknown or clocks differ.
    for queue in heapq.nsmallest(LOCKS_MAX, awaited, key=lambda queue: queue[1]):
        holder, waiter = claims.get(queue[0]), claims.get(queue[1])
        if holder is not None and waiter is not None:  # else a thread has just restored a snapshot
            listed.append(
                AwaitedLock(
                    _short(holder.name),
                    _short(holder.owner),
                    _age(holder, unix_now),
                    len(queue) - 1,
                    _short(waiter.owner),
                    _age(waiter, unix_now),
                )
            )
    held = len(queues) - len(queues.keys() & of_jobs)
    return LockSummary(held, len(awaited), sum(map(len, awaited)) - len(awaited), listed)


def _age(claim: Claim, unix_now: float) -> float | None:
    return max(0.0, unix_now - claim.since / 1000) if claim.since else None


def _short(text: str, length_max: int = _NAME_LENGTH_MAX) -> str:
    """Return text that UTF-8 can encode. A checksum keeps shortened texts apart."""
    encoded = text.encode("utf-8", "backslashreplace")
    text = encoded.decode()
    return text if len(text) <= length_max else f"{text[: length_max - 9]}…{crc32(encoded):08x}"
