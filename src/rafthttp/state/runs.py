"""`Runs`: which runs of jobs have begun and ended. Every copy of the state follows these rules."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final, Literal

from rafthttp.state.locks import Locks
from rafthttp.state.machine import command

CLOCK_SECONDS_MAX: Final = 60.0
"""How far the clocks of two members may be apart. A run that is due later than this after the time
of the leader comes from a wrong clock. Servers with NTP are within milliseconds."""

_EARLIER_RUNS_MAX: Final = 16
"""Two runs for each of eight members, if no two of them agree on the date."""

Begun = Literal["begun", "done", "not holder", "clock"]
"""What became of a request to begin a run. `clock`: it is due in the leader's future."""


@dataclass
class Run:
    """The latest run of a job.

    Attributes:
        due: when it was due, in milliseconds since 1970; 0 for a job that runs once.
        is_done: whether it has ended.
        earlier: when the runs before it were due, the newest first. Members whose dates differ
            take turns, so that a run may become due again after another one.
    """

    due: int
    is_done: bool
    earlier: tuple[int, ...] = ()


class Runs(Locks):
    """The runs of jobs. Only the holder of a job's lock may begin one."""

    runs: dict[str, Run]
    """By the names of the jobs."""

    @command
    def begin(self, job: str, fence: int, due: int, *, again: bool) -> Begun:
        """Begin a run of a job, for the holder of the job's lock.

        Args:
            job: name of the job. Its lock has the same name.
            fence: of the claim that holds the lock.
            due: as for `Run`.
            again: whether to begin a run that began before and did not end.
        """
        if not self.is_held(job, fence):
            return "not holder"
        now = self.entry.time.timestamp()
        if due > (now + CLOCK_SECONDS_MAX) * 1000:
            return "clock"
        if not self.may_begin(job, due, now, again=again):
            return "done"
        # A new schedule begins after the last run that would have been due, not with it.
        last = self.runs.get(job)
        is_new = due > 0 and last is None
        if last is None:
            self.runs[job] = Run(due, is_done=is_new)
        elif last.due != due:
            earlier = (last.due, *last.earlier)[:_EARLIER_RUNS_MAX]
            self.runs[job] = Run(due, is_done=False, earlier=earlier)
        return "done" if is_new else "begun"

    @command
    def end(self, job: str, due: int) -> None:
        """Record that a run has ended."""
        run = self.runs.get(job)
        if run is not None and run.due == due:
            run.is_done = True

    def may_begin(self, job: str, due: int, now: float, *, again: bool) -> bool:
        """Return whether a run was not begun yet, or may begin `again` because it did not end.

        Args:
            job: as for `begin`.
            due: as for `begin`.
            again: as for `begin`.
            now: seconds since 1970. A run that is recorded for a time far in the future comes from
                a clock that was wrong, and must not prevent all runs until then.
        """
        last = self.runs.get(job)
        if last is None:
            return True
        if due > last.due or last.due > (now + CLOCK_SECONDS_MAX) * 1000:
            return due not in last.earlier
        return due == last.due and again and not last.is_done
