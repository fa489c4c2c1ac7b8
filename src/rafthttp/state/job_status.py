"""`JobStatus`: what people are shown of a job. Every member computes it from its own copy."""

from __future__ import annotations

from typing import Literal

import msgspec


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
