"""The runs of `once=True` as raft-http 0.2 has recorded them: as a `Run` that is due at 0."""

from __future__ import annotations

from dataclasses import replace
from typing import Literal

from rafthttp.features.jobs.schedules import Once
from rafthttp.features.jobs.state import ONCE_IN_PLANS_SINCE, Plan, Run, Runs


def read_once(run: Run, plan: Plan | None) -> Literal["not begun", "begun", "done"]:
    """Return `Plan.once` for a job whose latest or earlier run was due at 0."""
    if run.due != 0 or run.is_done:
        return "done"
    return "begun" if plan is None else plan.once


def upgrade(state: Runs, earlier_version: int) -> None:
    """Move those runs into the plans (`FeatureState.upgrade`).

    If 0.2 has run a job by a schedule afterwards, only a member knows that schedule. Such a job
    gets its plan when a member declares it.
    """
    if not earlier_version < ONCE_IN_PLANS_SINCE <= state._active_version:
        return
    for job, run in list(state.runs.items()):
        if run.due == 0:
            plan = state.plans.get(job)
            once = read_once(run, plan)
            state.plans[job] = replace(plan or Plan(str(Once()), since=0), once=once)
            del state.runs[job]
