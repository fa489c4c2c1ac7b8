"""The table of jobs in `rafthttp status`."""

from collections.abc import Iterator
from typing import Any, Final

from rafthttp.features.text import table, time_text

_COLUMNS: Final = ("job", "schedule", "runs on", "last run", "next run", "outcome")


def describe(jobs: dict[str, Any]) -> Iterator[str]:
    """Yield the lines for a summary, as JSON has it."""
    yield from table(_COLUMNS, [_job(job) for job in jobs["listed"]])
    if len(jobs["listed"]) < jobs["total"]:
        trouble = f"{jobs['failing']:,} failing, {jobs['overdue']:,} overdue"
        yield f"These are {len(jobs['listed'])} of {jobs['total']:,} jobs. In all: {trouble}."


def _job(job: dict[str, Any]) -> list[object]:
    outcome = job["outcome"]
    if outcome and job["last_on"] and not job["runs_on"]:
        outcome += f" on {job['last_on']}"
    remarks = (
        outcome,
        job["is_overdue"] and "overdue",
        job["failures"] and f"failures in a row: {job['failures']:,}",
        job["error"],
    )
    times = [None if job[key] is None else time_text(job[key]) for key in ("last_run", "next_run")]
    outcome = "; ".join(filter(None, remarks)) or None
    return [job["name"], job["schedule"], job["runs_on"], *times, outcome]
