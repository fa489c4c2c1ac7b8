"""`PassedSockets`: serves the requests whose sockets the workers have passed on."""

from __future__ import annotations

import os
import socket

from rafthttp.node.member_process.served import ServedNode


class PassedSockets:
    """Serves them for one run of a node."""

    def __init__(self, node: ServedNode) -> None:
        self._node = node

    async def serve(self, sock: socket.socket, descriptors: list[int]) -> None:
        """Take one socket (`local_server.Serve`)."""
        del sock
        for descriptor in descriptors:
            os.close(descriptor)

    async def close(self) -> None:
        """End all connections."""
