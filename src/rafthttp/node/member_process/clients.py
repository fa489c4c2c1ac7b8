"""`LocalClients`: answers the calls of this host's clients."""

from __future__ import annotations

import socket

from rafthttp.node.member_process.served import ServedNode


class LocalClients:
    """Answers them for one run of a node."""

    def __init__(self, node: ServedNode) -> None:
        self._node = node

    async def serve(self, sock: socket.socket, descriptors: list[int]) -> None:
        """Serve one connection (`local_server.Serve`)."""

    async def close(self) -> None:
        """End all connections."""
