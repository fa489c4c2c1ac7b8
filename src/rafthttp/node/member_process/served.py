"""`ServedNode`: the `Node` that a member process runs, which this folder may not import."""

from __future__ import annotations

from typing import Protocol

from rafthttp.http.incoming.handler import Handler
from rafthttp.http.messages import Request, Response
from rafthttp.node.given_state import GivenState, TypedState
from rafthttp.node.runner import Runner
from rafthttp.node.workers.host import Host
from rafthttp.raft.config import Config
from rafthttp.state.jobs.jobs import Jobs


class ServedNode(Protocol):
    """What the member process needs of a `Node`."""

    config: Config
    path: str
    timeout: float
    _runner: Runner
    _host: Host
    _given: GivenState
    _typed: TypedState | None

    @property
    def job(self) -> Jobs:
        """See `Node.job`."""
        ...

    @property
    def handler(self) -> Handler | None:
        """See `Node.handler`."""
        ...

    async def probe(self, request: Request) -> Response:
        """See `Node.probe`."""
        ...

    async def start(self) -> None:
        """See `Node.start`."""
        ...

    async def stop(self) -> None:
        """See `Node.stop`."""
        ...
