"""Tell a load balancer, Kubernetes or a person whether a node works, and whether it can serve.

`GET …/healthz` has 200 while the node works. If it has not, restart the process.
`GET …/readyz` has 200 while the node can answer requests with the cluster's state. If it has not,
send requests elsewhere; the answer is one sentence with the reason and what to do.
"""

from __future__ import annotations

from typing import Final

from rafthttp.http.messages import Response, text_response
from rafthttp.http.probes import HEALTH
from rafthttp.node.membership.discovery import is_only_voter
from rafthttp.node.parts import NodeParts
from rafthttp.raft.errors import NotLeaderError, RaftError
from rafthttp.raft.types import State

READ_SECONDS: Final = 1.0
"""How long a node may take to confirm that its state is up to date. Probes time out after a second
by default; a healthy node needs milliseconds."""


async def answer_probe(path: str, running: NodeParts | None, why_not_running: str) -> Response:
    """Answer a probe.

    Args:
        path: The path of the request.
        running: The node, or None while it does not run.
        why_not_running: The reason in that case.
    """
    if running is None:
        obstacle: str | None = why_not_running
    elif path.endswith(HEALTH):
        obstacle = _why_not_healthy(running)
    else:
        obstacle = _why_not_healthy(running) or await _why_not_ready(running)
    return text_response(200, "ok") if obstacle is None else text_response(503, obstacle)


def _why_not_healthy(running: NodeParts) -> str | None:
    raft = running.raft
    if raft.failure is not None:
        return f"{raft.id} has stopped, and must be started again: {raft.failure}"
    if raft.state is State.SHUTDOWN:
        return f"{raft.id} has stopped, and must be started again"
    return running.tasks.failure


async def _why_not_ready(running: NodeParts) -> str | None:
    raft = running.raft
    obstacle = running.membership.obstacle
    if obstacle is not None:
        return obstacle
    if running.membership.is_restoring and is_only_voter(raft):
        return (
            f"{raft.id} has the only copy of a restored backup: wait until the others have joined"
        )
    try:
        # This node reaches a leader, the leader reaches a majority, and the state here is current.
        await running.requests.read_index(READ_SECONDS)
    except RaftError as error:
        servers = ", ".join(server.id for server in raft.get_configuration().configuration.voters)
        if isinstance(error.__cause__ or error, NotLeaderError):
            if moved := running.membership.old_addresses:
                return f"{raft.id} knows no leader. {moved}"
            return (
                f"{raft.id} knows no leader: start more than half of {servers}, and let them reach"
                " each other"
            )
        return f"{raft.id} is not up to date yet, and tries again: {error}"
    return None
