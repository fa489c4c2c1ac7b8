"""What a `Node` reports about itself, also while it does not run."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import replace
from functools import cached_property
from typing import TYPE_CHECKING

from rafthttp.http.handler import ForwardRequest, ForwardResponse, Handler
from rafthttp.http.messages import Request, Response
from rafthttp.node.agreement import Agreement
from rafthttp.node.health import ClusterHealth
from rafthttp.node.monitor import REPORT
from rafthttp.node.overview import Overview
from rafthttp.node.readiness import answer_probe
from rafthttp.node.running import RunningNode
from rafthttp.node.settings import Settings
from rafthttp.raft.errors import ShutdownError
from rafthttp.raft.raft import Raft
from rafthttp.raft.refusals import refusable
from rafthttp.raft.types import Leader, ServerAddress, ServerID

if TYPE_CHECKING:
    from prometheus_client.registry import Collector


class NodeStatus:
    """The properties of a `Node`, and access to its running parts.

    Args:
        settings: What is known before the first start.
    """

    def __init__(self, settings: Settings) -> None:
        self._settings = settings
        self._running: RunningNode | None = None
        self._was_started = False
        self._agreement: Agreement | None = None
        """Compares the members' copies of a `StateMachine`."""

    @property
    def id(self) -> ServerID:
        """The id of this member.

        Raises:
            ShutdownError: no id was passed, and the node has not found one yet, because it was
                never started.
        """
        if self._settings.id is None:
            raise ShutdownError(self._why_not_running())
        return self._settings.id

    @property
    def address(self) -> ServerAddress:
        """The address at which other members reach this one.

        Raises:
            ShutdownError: no address was passed, and the node was never started.
        """
        if self._settings.address is None:
            raise ShutdownError(self._why_not_running())
        return self._settings.address

    @property
    def raft(self) -> Raft:
        """The consensus server.

        Raises:
            ShutdownError: the node does not run.
        """
        if self._running is None:
            raise ShutdownError(self._why_not_running())
        return self._running.raft

    @property
    def handler(self) -> Handler | None:
        """The endpoint, for adapters to web servers; None while the node does not run."""
        return None if self._running is None else self._running.handler

    @property
    def leader(self) -> Leader | None:
        """The leader that this node knows; None also while the node does not run."""
        return None if self._running is None else self._running.raft.leader_with_id()

    @property
    def joining(self) -> bool:
        """Whether this node is looking for its cluster, or is asking to be made a member."""
        return self._running is not None and self._running.membership.is_joining

    @property
    def join_error(self) -> str | None:
        """Why joining has not succeeded yet, or None."""
        return None if self._running is None else self._running.membership.error

    @property
    def is_member(self) -> bool:
        """Whether this node is in the latest configuration it knows, and has not left since.

        False while the node does not run.
        """
        running = self._running
        return running is not None and running.membership.is_member(
            running.raft.get_configuration()
        )

    @property
    def has_left(self) -> bool:
        """Whether this node has left its cluster. It stays out until its data are deleted."""
        running = self._running
        return running is not None and running.membership.notes.has_left(
            running.raft.get_configuration()
        )

    @property
    def cluster_id(self) -> str | None:
        """Name of the cluster to which this node belongs, or belonged before it left."""
        return None if self._running is None else self._running.layer.cluster_id

    def health(self) -> ClusterHealth | None:
        """Return the health of every member, or None if this node does not lead."""
        health = None if self._running is None else self._running.autopilot.health()
        if health is None or self._agreement is None or not self._agreement.differing:
            return health
        return replace(health, healthy=False, differing=self._agreement.differing)

    @refusable
    async def overview(self) -> Overview:
        """Ask all members, and return what the dashboard shows: health, load and leader changes.

        It works on every member, also without a quorum, and takes a second at most.

        Raises:
            ShutdownError: the node does not run.
        """
        running = self._check_running()
        obstacle = None if self.is_member and not self.joining else running.membership.obstacle
        return await running.monitor.overview(obstacle)

    @cached_property
    def collector(self) -> Collector:
        """The metrics of this node, for `prometheus_client.REGISTRY.register`."""
        from rafthttp.node.collector import NodeCollector

        return NodeCollector(lambda: self._running)

    async def probe(self, request: Request) -> Response:
        """Answer `GET …/healthz` and `GET …/readyz`; see `answer_probe`."""
        return await answer_probe(request.path, self._running, self._why_not_running())

    async def _answer_report(
        self,
        answer: Callable[[ForwardRequest], Awaitable[ForwardResponse]],
        request: ForwardRequest,
    ) -> ForwardResponse:
        """Answer a member that requests a report, and pass other requests to `answer`."""
        if request.op == REPORT and self._running is not None:
            return self._running.monitor.answer()
        return await answer(request)

    @property
    def _name(self) -> str:
        return "the node" if self._settings.id is None else f"node {self._settings.id}"

    def _why_not_running(self) -> str:
        if self._was_started:
            return f"{self._name} is not running: it was stopped"
        return (
            f"{self._name} is not running: it was never started. `Node.mount` makes an application"
            " start it, if the web server runs with lifespan on; or await `Node.start` first"
        )

    def _check_running(self) -> RunningNode:
        """Return the parts of the running node, for a call from this event loop.

        Raises:
            ShutdownError: definite; the node does not run.
            RuntimeError: the node runs on another event loop.
        """
        running = self._running
        if running is None:
            raise ShutdownError(self._why_not_running())
        if asyncio.get_running_loop() is not running.loop:
            raise RuntimeError(
                f"{self._name} runs on another event loop, and nothing was done. From another"
                " thread, use asyncio.run_coroutine_threadsafe(call, loop_of_the_node).result(), or"
                " in a synchronous FastAPI endpoint anyio.from_thread.run(node.apply, command)"
            )
        return running
