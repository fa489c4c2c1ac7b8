"""`Locks`: who holds and awaits each lock, and which runs of jobs have begun.

These are the rules that every copy of the state follows. They know no clock: a claim counts as
abandoned when some process has counted one ttl without a renewal (`Leases`), and says so here.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final, Literal

from rafthttp.state.machine import StateMachine, command

CLOCK_SECONDS_MAX: Final = 60.0
"""How far the clocks of two members may be apart. A run that is due later than this after the time
of the leader comes from a wrong clock. Servers with NTP are within milliseconds."""

_EARLIER_RUNS_MAX: Final = 16
"""Two runs for each of eight members, if no two of them agree on the date."""

_WITHDRAWN_MAX: Final = 10_000
"""Enough for a member that is paused for 10 s while clients take 1,000 locks a second."""

Begun = Literal["begun", "done", "not holder", "clock"]
"""What became of a request to begin a run. `clock`: it is due in the leader's future."""


@dataclass
class Claim:
    """A place in the queue for a lock. The first in the queue holds the lock.

    Attributes:
        name: of the lock.
        owner: who asked for it, for people: the id of a node.
        request: a random name of the request, so that a repeated one gets the same place.
        ttl: seconds without a renewal after which others may remove the claim.
        renewed: log index of the last renewal.
    """

    name: str
    owner: str
    request: str
    ttl: float
    renewed: int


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


class Locks(StateMachine):
    """Locks and runs.

    A claim is known by its fence, the log index of its first `acquire`. So later holders of a lock
    have higher fences, also after a backup was restored.
    """

    claims: dict[int, Claim]
    """By their fences."""
    queues: dict[str, list[int]]
    """Fences for each lock, in the order of the requests. No queue is empty."""
    runs: dict[str, Run]
    """By the names of the jobs."""
    withdrawn: dict[str, None]
    """The last requests that `withdraw` was called for, the oldest first."""

    @command
    def acquire(self, name: str, owner: str, request: str, ttl: float) -> tuple[int, bool]:
        """Take the lock, or the last place in its queue. Return the fence, and whether it is held.

        The same request again renews its claim.
        """
        if request in self.withdrawn:
            return self.entry.index, False
        queue = self.queues.setdefault(name, [])
        for fence in queue:
            if self.claims[fence].request == request:
                self.claims[fence].renewed = self.entry.index
                return fence, fence == queue[0]
        fence = self.entry.index
        self.claims[fence] = Claim(name, owner, request, ttl, renewed=fence)
        queue.append(fence)
        return fence, fence == queue[0]

    @command
    def renew(self, fences: list[int]) -> list[int]:
        """Renew claims. Return those that still exist."""
        kept = [fence for fence in fences if fence in self.claims]
        for fence in kept:
            self.claims[fence].renewed = self.entry.index
        return kept

    @command
    def release(self, name: str, request: str) -> None:
        """Give the claim of this request up, if there is one."""
        for fence in self.queues.get(name, ()):
            if self.claims[fence].request == request:
                self._remove(fence)
                return

    @command
    def withdraw(self, name: str, request: str) -> None:
        """Release a claim, and let a later `acquire` of this request take nothing.

        1. A client sends `acquire` to a member that is paused.
        2. The client takes and releases the lock through another member.
        3. The first member goes on, and proposes the `acquire`.
        """
        self.release(name, request)
        self.withdrawn[request] = None
        if len(self.withdrawn) > _WITHDRAWN_MAX:
            del self.withdrawn[next(iter(self.withdrawn))]

    @command
    def expire(self, fence: int, renewed: int) -> bool:
        """Remove a claim whose last renewal is still the one at the log index `renewed`.

        The claim may have been renewed since this was sent; then it stays. Return whether it was
        removed.
        """
        claim = self.claims.get(fence)
        if claim is None or claim.renewed != renewed:
            return False
        self._remove(fence)
        return True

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

    def is_held(self, name: str, fence: int) -> bool:
        """Whether the claim with this fence holds the lock."""
        queue = self.queues.get(name)
        return queue is not None and queue[0] == fence

    def _remove(self, fence: int) -> None:
        claim = self.claims.pop(fence)
        queue = self.queues[claim.name]
        queue.remove(fence)
        if not queue:
            del self.queues[claim.name]
