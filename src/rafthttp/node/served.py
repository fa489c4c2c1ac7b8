"""`ServedNode`: the `Node` that a web server or a member process runs. They may not import it."""

from __future__ import annotations

import os
from typing import Protocol

from rafthttp.features.jobs.jobs import Jobs
from rafthttp.features.queues.tasks import TaskRegistry
from rafthttp.host.host import Host
from rafthttp.http.incoming.handler import Handler
from rafthttp.http.messages import Request, Response
from rafthttp.member.given_state import GivenState, TypedState
from rafthttp.node.runner import Runner
from rafthttp.raft.config import Config


class ServedNode(Protocol):
    """What the endpoint, the lifespan and the member process need of a `Node`."""

    config: Config
    path: str
    paths: tuple[str, ...]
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
    def task(self) -> TaskRegistry:
        """See `Node.task`."""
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


def refusal_of_other(node: ServedNode, server_id: str | None, address: str | None) -> str | None:
    """Return why a local connection must not use this member, if it names another one."""
    own = node._runner.settings
    if server_id in (None, own.id) and address in (None, own.address):
        return None
    return (
        f"{node._host.place().data_dir or 'the local socket'} is in use by process {os.getpid()},"
        f" the member {own.id} at {own.address}. This node has the id {server_id} and the address"
        f" {address}: correct these, or give it a data directory of its own"
    )
