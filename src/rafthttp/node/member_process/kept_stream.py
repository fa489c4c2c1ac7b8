"""Keep one call stream to the leader open, for a follower whose own workers are idle.

A new connection needs a worker that accepts it. Without an open stream, the first call after a
pause would wait for as long as all workers of the leader's host are blocked.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress
from typing import Final

from rafthttp.node.forwarding.streams import FRESH_SECONDS
from rafthttp.node.runner import Runner
from rafthttp.raft.errors import RaftError

_PAUSE_SECONDS: Final = FRESH_SECONDS / 4
"""So the stream never counts as idle, here or in a proxy."""

_READ_SECONDS: Final = 2.0
"""A read that takes longer closes the stream."""


async def keep_call_stream(runner: Runner) -> None:
    """Ask the leader for a read index, again and again. Runs until it is cancelled."""
    while True:
        await asyncio.sleep(_PAUSE_SECONDS)
        if (running := runner.running) is not None:
            leader = running.raft.leader_with_id()
            if leader is not None and leader.id != running.raft.id:
                with suppress(RaftError):
                    await running.leader_client.read_index(leader, _READ_SECONDS)
