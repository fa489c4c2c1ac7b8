"""`Coordination`: the locks and jobs of a process, from one start to the next stop."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable
from typing import Final

from rafthttp.raft.raft import Raft
from rafthttp.raft.support.supervisor import Supervisor
from rafthttp.raft.types import State
from rafthttp.state.builtin_client import ClusterClient
from rafthttp.state.jobs.jobs import Jobs
from rafthttp.state.jobs.status import JobStatus
from rafthttp.state.locks.abandoned_claims import remove_abandoned_claims
from rafthttp.state.locks.keeper import LockKeeper
from rafthttp.state.locks.member_claims import MemberClaims

_NOTED_SECONDS: Final = 5.0
"""How long the status of a job is shown that a worker has reported. It does so every second."""


class Coordination:
    """Connects the locks and jobs of a process with its copy of the state.

    Args:
        owner: the name under which people see the claims of this process.
        has_leader: returns whether the member knows a leader.
        cluster: see below.
        jobs: see below.
        timeout: seconds for a command.

    Attributes:
        cluster: the state that has all locks and runs.
        jobs: those that the application has declared.
        locks: those of this process.
    """

    def __init__(
        self,
        owner: str,
        has_leader: Callable[[], bool],
        cluster: ClusterClient,
        jobs: Jobs,
        timeout: float,
    ) -> None:
        self._has_leader = has_leader
        self.cluster = cluster
        self.jobs = jobs
        self._claims = MemberClaims(cluster, owner)
        self.locks = LockKeeper(self._claims, owner, timeout)
        self._noted: dict[str, tuple[float, JobStatus]] = {}

    def start(self, tasks: Supervisor) -> None:
        """Start the background tasks, which `tasks` must end before the server is shut down."""
        self.jobs.attach(tasks, self.locks)
        self.locks.start(tasks)
        tasks.keep(
            "asks the leader whose turn it is", lambda: self._claims.ask_for_turns(self._has_leader)
        )

    def start_leader_duties(self, raft: Raft, tasks: Supervisor) -> None:
        """Do what a member does for the locks of all processes while it leads."""

        def leads() -> bool:
            return raft.state is State.LEADER

        def announce() -> None:
            """Let the followers apply a hand-over now. The next holder may wait on any of them."""
            if leads():
                raft.flush_commit()

        self.cluster.state.turns.on_hand_over = announce
        tasks.keep(
            "removes abandoned claims",
            lambda: remove_abandoned_claims(self.cluster, self._has_leader, leads),
        )

    def note_jobs(self, jobs: Iterable[JobStatus]) -> None:
        """Keep the status of jobs that only the workers have declared, as in their lifespan."""
        until = time.monotonic() + _NOTED_SECONDS
        self._noted.update((job.name, (until, job)) for job in jobs)

    def job_status(self) -> list[JobStatus]:
        """Return the status of each job of this process and its workers."""
        now = time.monotonic()
        self._noted = {name: noted for name, noted in self._noted.items() if noted[0] > now}
        return [*self.jobs.status(), *(job for _, job in self._noted.values())]

    async def close(self, seconds: float) -> None:
        """Cancel the code that runs under locks, and give the locks back within these seconds."""
        await self.locks.close(seconds)
