"""The parts from which a program of the first release could build a node by hand."""

from __future__ import annotations

import asyncio
import ssl as ssl_module
from collections.abc import Sequence

from rafthttp import ServerID, State, http
from rafthttp.deprecation import deprecated
from rafthttp.http.outgoing.changes import Changed
from rafthttp.member.membership import autopilot
from rafthttp.support.supervisor import BackgroundTasks


class Autopilot(autopilot.Autopilot):
    """An autopilot that its owner runs in a task."""

    async def run(self) -> None:
        """Manage the members until this is cancelled, or the server is shut down."""
        tasks = BackgroundTasks(self._raft.id, lambda: self._raft.state is State.SHUTDOWN)
        self.start(tasks)
        try:
            await asyncio.wait(tasks.tasks)
        finally:
            await tasks.close()


class _Released(Changed):
    __slots__ = ()
    released = Changed.votes_from


class Layer(http.Layer):
    """A `Layer` with `release`."""

    async def release(
        self, server_id: ServerID, members: str | Sequence[str], timeout: float
    ) -> Changed:
        """Do `readmit`. The result has its `votes_from` as `released`, too."""
        return _Released(*await self.readmit(server_id, members, timeout))


class Listener(http.Listener):
    """A `Listener` that accepts the two limits which it now sets itself."""

    def __init__(
        self,
        handler: http.Handler,
        host: str,
        port: int,
        *,
        path: str = "/raft",
        ssl: ssl_module.SSLContext | None = None,
        handshake_timeout: float | None = None,
        connections_max: int | None = None,
    ) -> None:
        if handshake_timeout is not None or connections_max is not None:
            deprecated(
                "Listener(handshake_timeout=, connections_max=)",
                "leave them out. They have no effect, as the listener sets both limits itself",
            )
        super().__init__(handler, host, port, path=path, ssl=ssl)
