"""`Coordination`: the locks and jobs of a node, from one start to the next stop."""

from __future__ import annotations

from rafthttp.raft.raft import Raft
from rafthttp.raft.supervisor import Supervisor
from rafthttp.raft.types import State
from rafthttp.state.abandoned_claims import remove_abandoned_claims
from rafthttp.state.cluster_client import ClusterClient
from rafthttp.state.jobs import Jobs
from rafthttp.state.lock_keeper import LockKeeper


class Coordination:
    """Connects the locks and jobs of a node with its consensus server.

    Args:
        raft: the server of the node.
        cluster: see below.
        jobs: see below.
        timeout: seconds for a command.

    Attributes:
        cluster: the state that has all locks and runs.
        jobs: those that the application has declared.
        locks: those of this process.
    """

    def __init__(self, raft: Raft, cluster: ClusterClient, jobs: Jobs, timeout: float) -> None:
        self._raft = raft
        self.cluster = cluster
        self.jobs = jobs
        self.locks = LockKeeper(cluster, raft.id, timeout)

    def start(self, tasks: Supervisor) -> None:
        """Start the background tasks, which `tasks` must end before the server is shut down."""
        self.jobs.attach(tasks, self._raft.id)
        tasks.keep("renews locks", self.locks.run)
        tasks.keep(
            "removes abandoned claims",
            lambda: remove_abandoned_claims(self.cluster, lambda: self._raft.state is State.LEADER),
        )

    async def close(self, seconds: float) -> None:
        """Cancel the code that runs under locks, and give the locks back within these seconds."""
        await self.locks.close(seconds)
