"""`Coordination`: the locks and jobs of a node, from one start to the next stop."""

from __future__ import annotations

from rafthttp.raft.raft import Raft
from rafthttp.raft.support.supervisor import Supervisor
from rafthttp.raft.types import State
from rafthttp.state.builtin_client import ClusterClient
from rafthttp.state.jobs.jobs import Jobs
from rafthttp.state.locks.abandoned_claims import remove_abandoned_claims
from rafthttp.state.locks.keeper import LockKeeper
from rafthttp.state.locks.member_claims import MemberClaims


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
        self._claims = MemberClaims(cluster, raft.id)
        self.locks = LockKeeper(self._claims, raft.id, timeout)

    def start(self, tasks: Supervisor) -> None:
        """Start the background tasks, which `tasks` must end before the server is shut down."""
        self.jobs.attach(tasks, self.locks)
        self.locks.start(tasks)
        tasks.keep(
            "asks the leader whose turn it is", lambda: self._claims.ask_for_turns(self._has_leader)
        )
        self.cluster.state.turns.on_hand_over = self._announce
        tasks.keep(
            "removes abandoned claims",
            lambda: remove_abandoned_claims(self.cluster, self._has_leader, self._leads),
        )

    async def close(self, seconds: float) -> None:
        """Cancel the code that runs under locks, and give the locks back within these seconds."""
        await self.locks.close(seconds)

    def _has_leader(self) -> bool:
        return self._raft.leader_with_id() is not None

    def _leads(self) -> bool:
        return self._raft.state is State.LEADER

    def _announce(self) -> None:
        """Let the followers apply a hand-over now. The next holder may wait on any of them."""
        if self._leads():
            self._raft.flush_commit()
