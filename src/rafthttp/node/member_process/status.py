"""The values of `Node.leader`, `Node.health` and the like, as the member sends them to workers."""

from __future__ import annotations

import os
import time

from rafthttp.node.parts import NodeParts
from rafthttp.node.served import ServedNode
from rafthttp.node.workers.questions import MemberStatus, encode


def status_of(node: ServedNode) -> bytes:
    """Return the encoded status of a node, or raise `ShutdownError` if it does not run."""
    return encode(member_status(node._runner.parts()))


def member_status(parts: NodeParts) -> MemberStatus:
    """Return the present status of a member."""
    return MemberStatus(
        os.getpid(),
        time.monotonic(),
        parts.raft.id,
        parts.layer.address,
        parts.leader,
        parts.standing(),
        parts.health(),
    )
