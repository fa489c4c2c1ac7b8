"""`Feeds`: keeps the copies of ASGI workers up to date, and answers their calls."""

from __future__ import annotations

import socket

from rafthttp.node.member_process.served import ServedNode
from rafthttp.node.workers.messages import Hello


class Feeds:
    """The member's ends of all workers with a copy."""

    def __init__(self, node: ServedNode) -> None:
        self._node = node

    def begin(self, *, is_successor: bool) -> None:
        """Prepare the node, which is about to start."""

    async def serve(self, sock: socket.socket, hello: Hello) -> None:
        """Serve one worker until it is gone."""

    async def close(self) -> None:
        """End all connections."""
