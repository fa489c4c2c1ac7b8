"""Keep enough spare streams (`http/outgoing/spares.py`) for one change of leader."""

from __future__ import annotations

import asyncio
from typing import Final

from rafthttp.http.outgoing.spares import StreamTarget
from rafthttp.http.streams.call_frames import QUERY
from rafthttp.member.parts import NodeParts
from rafthttp.node.runner import Runner
from rafthttp.raft.types import Leader
from rafthttp.support.supervisor import BackgroundTasks

RAFT_STREAMS: Final = 5
"""One stream is for heartbeats, one for entries, and three for rounds of votes or TimeoutNow."""

CALL_STREAMS: Final = 2
"""Calls share the open streams. A call whose caller gives up closes its stream."""

_PAUSE_SECONDS: Final = 0.25


async def keep_spare_streams(runner: Runner, tasks: BackgroundTasks) -> None:
    """Keep spare streams to each other member, until cancelled.

    They stay open afterwards, because a member that stops needs them to hand over its leadership.
    """
    while True:
        if (parts := runner.running) is not None:
            parts.layer.spares.keep(_count_wanted_streams(parts), tasks)
        await asyncio.sleep(_PAUSE_SECONDS)


def _count_wanted_streams(parts: NodeParts) -> dict[StreamTarget, int]:
    counts: dict[StreamTarget, int] = {}
    if parts.is_member:
        for server in parts.raft.get_configuration().configuration.servers:
            if server.id != parts.raft.id:
                address = parts.leader_client.locate(Leader(server.id, server.address)).address
                counts[StreamTarget(address, "", server.id)] = RAFT_STREAMS
                counts[StreamTarget(address, QUERY, server.id)] = CALL_STREAMS
    return counts
