"""Create the parts of a `Node` at each start, and close them at each stop.

- `Runner` exists as long as its node. It starts the parts, each after those that it needs: stores,
  HTTP endpoint, transport, consensus server, membership, autopilot.
- `NodeParts` holds them from one start to the next stop.
- `Lifetime` (`lifetime.py`) is the task in which `Runner` does that. It knows no parts.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from contextlib import AsyncExitStack
from dataclasses import dataclass, replace
from functools import partial
from typing import Final, Protocol

from rafthttp.http.incoming.handler import ForwardHandler, Handler
from rafthttp.http.layer import Layer
from rafthttp.http.membership import handle_change_requests
from rafthttp.http.security.identity import Identity
from rafthttp.node.agreement import Agreement
from rafthttp.node.connections import Connections
from rafthttp.node.coordination import Coordination
from rafthttp.node.forwarding.batches import BATCH_SIZE_BYTES_MAX
from rafthttp.node.forwarding.requests import LeaderClient, Requests
from rafthttp.node.given_state import GivenState, SavedInitialState, TypedState
from rafthttp.node.hand_over import hand_over_when_web_server_stops, settle_and_hand_over
from rafthttp.node.lifetime import Lifetime
from rafthttp.node.membership.autopilot import Autopilot, AutopilotConfig
from rafthttp.node.membership.formation import Introduction
from rafthttp.node.membership.health import ClusterHealth
from rafthttp.node.membership.member import Membership
from rafthttp.node.monitoring.overview import Overview
from rafthttp.node.monitoring.own_report import Reporter
from rafthttp.node.monitoring.poll import Monitor
from rafthttp.node.operations.backups import Backups
from rafthttp.node.operations.table import AnsweringNode, operation_table
from rafthttp.node.settings import NO_ADDRESS, NodeSettings, open_identity
from rafthttp.node.stores import SNAPSHOTS, Stores, as_only_process, open_stores
from rafthttp.raft.config import Config
from rafthttp.raft.errors import ReplicaFailedError, ShutdownError, StorageError
from rafthttp.raft.raft import Raft
from rafthttp.raft.support.supervisor import Supervisor
from rafthttp.raft.transport.network import NetworkTransport
from rafthttp.raft.types import ServerAddress, ServerID, State
from rafthttp.state.jobs.jobs import Jobs
from rafthttp.state.replica.stored_log import LogLandmark, check_marks, find_marks, refuse_format_0
from rafthttp.state.sessions.first_log import convert_first_log
from rafthttp.state.sessions.fsm import SessionFSM

_log = logging.getLogger("rafthttp.node")

HAND_OVER_SECONDS: Final = 1.0
"""How long a stop may wait until another member leads: the default election timeout. In a healthy
cluster it takes milliseconds."""

_FORWARD_EXTRA_BYTES: Final = 2 * BATCH_SIZE_BYTES_MAX
"""A forwarded request may have envelopes and many small commands beside its largest command."""

ID_ALONE: Final = ServerID("n1")
"""Id of a node that runs alone and has neither an id nor an address."""

_CHANGES: Final = "changes the membership"

_FINISH_SECONDS_MAX: Final = 5.0
"""How long a stop waits for the task that changes the membership. The task ends with the server;
this bound only keeps a defect from hanging the stop."""


class _NodeOfParts(AnsweringNode, Protocol):
    """What the parts need of a `Node`."""

    config: Config
    timeout: float


@dataclass(frozen=True, slots=True)
class Arguments:
    """The checked arguments of `Node`, from which every start begins."""

    settings: NodeSettings
    stores: Stores | None
    connections: Connections
    autopilot: AutopilotConfig
    call_timeout: float


class MemberSetup:
    """How a node finds its members, and how they recognise each other: by a list and a secret."""

    is_first_release = False

    def complete(self, settings: NodeSettings, *, keeps_data: bool, is_typed: bool) -> NodeSettings:
        """Add the environment to the arguments, and check them as `NodeSettings.check_complete`."""
        settings = settings.with_environment()
        settings.check_complete(keeps_data=keeps_data, is_typed=is_typed)
        return settings

    def connections(self, given: Connections) -> Connections:
        """Return how the node reaches the others, and who may reach it."""
        return given

    async def membership(
        self, config: Config, address: ServerAddress, settings: NodeSettings, stores: Stores
    ) -> Membership:
        """Return what makes the node a member."""
        return await Membership.open(config, address, settings.members or (), stores)

    async def identity(
        self, server_id: ServerID, settings: NodeSettings, tasks: Supervisor
    ) -> Identity | None:
        """Return what signs the node's requests. Without it, `authorize` is the only gate."""
        return await open_identity(server_id, settings, tasks)


@dataclass(frozen=True, slots=True)
class NodeParts:
    """The parts of a node between one start and the next stop. They belong to one event loop."""

    loop: asyncio.AbstractEventLoop
    raft: Raft
    layer: Layer
    handler: Handler
    membership: Membership
    autopilot: Autopilot
    leader_client: LeaderClient
    requests: Requests
    monitor: Monitor
    end_streams: Callable[[], None]
    tasks: Supervisor
    coordination: Coordination | None
    """None with an `FSM`, whose log has no place for locks and jobs."""
    agreement: Agreement | None
    """Compares the members' copies of a `StateMachine`; None with an `FSM`."""
    hands_over: bool
    """Whether a leader transfers leadership when its web server stops."""

    @property
    def is_member(self) -> bool:
        """Whether the node is in the latest configuration it knows, and has not left since."""
        return self.membership.is_member(self.raft.get_configuration())

    async def overview(self) -> Overview:
        """Ask all members for their reports, and add what keeps this node from joining."""
        has_joined = self.is_member and not self.membership.is_joining
        obstacle = None if has_joined else self.membership.obstacle
        return await self.monitor.overview(obstacle, self.coordination)

    def start_tasks(self, stack: AsyncExitStack) -> None:
        """Start the background tasks. `stack` ends them, and shuts the server down between them."""
        tasks = self.tasks
        tasks.keep(_CHANGES, self._handle_change_requests)
        stack.push_async_callback(_finish, tasks)
        stack.push_async_callback(self.requests.close)
        stack.push_async_callback(self.raft.shutdown)
        stack.push_async_callback(self.leader_client.close)
        stack.push_async_callback(self.monitor.close)
        stack.push_async_callback(partial(tasks.close, but=_CHANGES))
        tasks.keep("follows the leader", self.requests.watch_leader)
        tasks.keep("measures the load", self.monitor.run, is_needed=False)
        tasks.keep("watches the web server", self._watch_web_server, is_needed=False)
        self.autopilot.start(tasks)
        if self.coordination is not None:
            self.coordination.start(tasks)
        if self.agreement is not None:
            self.agreement.start(tasks)

    async def _handle_change_requests(self) -> None:
        await handle_change_requests(
            self.raft,
            self.handler.requests(),
            wait_stable=self.autopilot.wait_stable,
            check_sender=self.membership.check_sender,
        )

    async def _watch_web_server(self) -> None:
        address = self.layer.address
        advertised_port = None if address == NO_ADDRESS else int(address.rpartition(":")[2])
        await hand_over_when_web_server_stops(
            self.raft,
            self.leader_client,
            self.handler.call_streams,
            lambda: self.handler.port or advertised_port,
            HAND_OVER_SECONDS,
            self.end_streams,
            hands_over=self.hands_over,
        )


class Runner:
    """Starts and stops the parts of one node, any number of times.

    Attributes:
        arguments: those of the node.
        settings: those of the latest start; before the first one, those of the arguments.
        running: the parts of the node, or None while it does not run.
        is_mounted: whether an application starts the jobs, after its own start-up.
        start_error: why a request could not start the node, or None.
        admission: a `MemberSetup`, which may be replaced before the first start.
        lifetime: the task that runs each start and stop.
    """

    def __init__(
        self,
        node: _NodeOfParts,
        arguments: Arguments,
        state: GivenState,
        typed: TypedState | None,
        jobs: Jobs,
    ) -> None:
        self._node = node
        self.arguments = arguments
        self._state = state
        self._typed = typed
        self._jobs = jobs
        self._initial_state = SavedInitialState(state.fsm)
        self._was_started = False
        self.settings = arguments.settings
        self.running: NodeParts | None = None
        self.is_mounted = False
        self.start_error: str | None = None
        self.admission = MemberSetup()
        self.hands_over = True
        """See `NodeParts`. It is false for `rafthttp serve --hand-over 0`."""
        self.lifetime = Lifetime(self._name, self._start, self._hand_over)

    @property
    def _name(self) -> str:
        return "the node" if self.settings.id is None else f"node {self.settings.id}"

    def why_not_running(self) -> str:
        """Return a sentence for those who call the node while it does not run."""
        if self.start_error is not None:
            return f"{self._name} could not start: {self.start_error}"
        if self._was_started:
            return f"{self._name} is not running: it was stopped"
        return (
            f"{self._name} is not running: it was never started. Serve the application that"
            " `Node.mount` returns, or use `async with node:`. Django's runserver serves it only"
            " with daphne in INSTALLED_APPS, and its test clients never do"
        )

    def parts(self) -> NodeParts:
        """Return the parts of the running node, or raise `ShutdownError`."""
        if self.running is None:
            raise ShutdownError(self.why_not_running())
        return self.running

    def check_running(self) -> NodeParts:
        """Return the parts of the running node, for a call from this event loop.

        Raises:
            ShutdownError: definite; the node does not run.
            RuntimeError: the node runs on another event loop.
        """
        running = self.parts()
        if asyncio._get_running_loop() is not running.loop:
            raise RuntimeError(
                f"{self._name} runs on another event loop, and nothing was done. Put the call or"
                " the lock into an async def. Run that with async_to_sync in a Django view, with"
                " anyio.from_thread.run in a FastAPI endpoint, with lock.from_thread in a job, and"
                " with asyncio.run_coroutine_threadsafe on the node's loop in another thread"
            )
        return running

    def health(self) -> ClusterHealth | None:
        """Return the health of every member, or None if this node does not lead."""
        if self.running is None:
            return None
        health, agreement = self.running.autopilot.health(), self.running.agreement
        if health is None or agreement is None or not agreement.differing:
            return health
        return replace(health, healthy=False, differing=agreement.differing)

    async def _start(self, stack: AsyncExitStack) -> None:
        """Start the parts, each after those that it needs. `stack` stops them in reverse order."""
        connections = self.admission.connections(self.arguments.connections)
        settings = self.admission.complete(
            self.arguments.settings,
            keeps_data=self.arguments.stores is not None,
            is_typed=bool(self._typed),
        )
        if settings.data_dir is None:
            stack.enter_context(as_only_process())
        address = settings.address or NO_ADDRESS
        tasks = Supervisor(self._name, self._is_stopping)
        stack.push_async_callback(tasks.close)
        if settings.tls is not None:
            tasks.keep("follows the certificate files", settings.tls.follow)
        async with AsyncExitStack() as on_failure:
            stores, server_id = await self._open_stores(settings)
            on_failure.callback(stores.close)
            if self._typed and settings.data_dir and stores.snapshots:
                kept = (stores.log, stores.snapshots, settings.data_dir / SNAPSHOTS)
                await asyncio.to_thread(refuse_format_0, *kept)
            await convert_first_log(self._state.fsm, stores.log, stores.snapshots)
            self.settings = replace(settings, id=server_id, address=address)
            tasks.owner = server_id
            config = replace(self._node.config, local_id=server_id)
            membership = await self.admission.membership(config, address, settings, stores)
            identity = await self.admission.identity(server_id, settings, tasks)

            def introduction() -> Introduction:
                return membership.introduction(handler.first_request_at)

            handler, layer = connections.open(
                identity,
                address,
                membership.notes.cluster_id,
                settings.tls,
                forward=self._open_answers(stores, stack),
                introduction=lambda: introduction().pack(),
                forward_size_bytes_max=config.entry_size_bytes_max + _FORWARD_EXTRA_BYTES,
            )
            handler.join_refusal = membership.join_refusal
            transport = NetworkTransport(
                layer, timeout=self._node.timeout, address_provider=connections.address_provider
            )
            on_failure.push_async_callback(transport.close)
            leader_client = LeaderClient(
                layer,
                transport.address_of,
                pending_bytes_max=config.pending_bytes_max,
                applies_once=self._state.applies_once,
            )
            marks = [] if self._typed is None else await asyncio.to_thread(_find_marks, stores)
            raft = await Raft.start(
                config,
                await self._prepared_fsm(stores),
                stores.log,
                stores.snapshots,
                transport,
                forward_read=leader_client.read_index,
                serving=membership.has_state and not membership.is_restoring,
            )
            on_failure.pop_all()  # from now on the server closes its stores and its transport
        if self._typed is not None:
            try:
                check_marks(self._typed.fsm, marks, raft.commit_index)
            except ReplicaFailedError:
                await raft.shutdown()
                raise
        handler.call_streams.send_receipt = partial(leader_client.send_receipt, raft)
        self.running = self._create_parts(
            raft, handler, layer, transport, leader_client, membership, tasks
        )
        self._was_started = True
        stack.callback(self._forget_running)
        self.running.start_tasks(stack)
        membership.start(raft, layer, transport, introduction, tasks, timeout=self._node.timeout)
        stack.push_async_callback(self._abandon_work, self.running.coordination)
        if not self.is_mounted:
            self._jobs.start()

    async def _abandon_work(self, coordination: Coordination | None) -> None:
        """End locks and jobs if no `stop` has done so, as when `asyncio.run` cancels the node."""
        if coordination is not None:
            coordination.locks.abandon()
        await self._jobs.stop()

    def _is_stopping(self) -> bool:
        """Return whether the node or its server stops, which ends the background tasks."""
        if self.lifetime.is_ending:
            return True
        raft = None if self.running is None else self.running.raft
        return raft is not None and (raft.state is State.SHUTDOWN or raft.failure is not None)

    async def _open_stores(self, settings: NodeSettings) -> tuple[Stores, ServerID]:
        if self.arguments.stores is not None:
            return self.arguments.stores, settings.id or ServerID(settings.address or NO_ADDRESS)
        return await open_stores(
            settings.data_dir, settings.id, ServerID(settings.address or ID_ALONE)
        )

    def _open_answers(self, stores: Stores, stack: AsyncExitStack) -> ForwardHandler:
        """Return the function that answers forwarded requests."""
        backups = Backups(self._node, stores.snapshots)
        stack.callback(backups.close)
        return operation_table(self._node, self.parts, backups, self._typed, self._agreement)

    def _agreement(self) -> Agreement | None:
        return None if self.running is None else self.running.agreement

    def _create_parts(
        self,
        raft: Raft,
        handler: Handler,
        layer: Layer,
        transport: NetworkTransport,
        leader_client: LeaderClient,
        membership: Membership,
        tasks: Supervisor,
    ) -> NodeParts:
        """Create the parts that need a running server."""
        config, typed = self._node.config, self._typed
        return NodeParts(
            loop=asyncio.get_running_loop(),
            raft=raft,
            layer=layer,
            handler=handler,
            membership=membership,
            autopilot=Autopilot(raft, self.arguments.autopilot, config.heartbeat_timeout),
            leader_client=leader_client,
            requests=Requests(
                raft,
                leader_client,
                command_size_bytes_max=self._state.command_size_bytes_max(
                    config.entry_size_bytes_max
                ),
                sessions=self._state.applies_once,
                timeout=self.arguments.call_timeout,
            ),
            monitor=Monitor(
                raft,
                layer,
                transport.address_of,
                Reporter(
                    raft,
                    self.health,
                    handler.conflict,
                    self.settings.data_dir,
                    lambda: typed is not None and typed.fsm.rules.is_format_1,
                ),
                tasks,
            ),
            end_streams=self._end_changes,
            tasks=tasks,
            coordination=None
            if typed is None
            else Coordination(raft, typed.cluster, self._jobs, self._node.timeout),
            agreement=None
            if typed is None
            else Agreement(raft, layer, transport.address_of, typed.fsm),
            hands_over=self.hands_over,
        )

    async def _prepared_fsm(self, stores: Stores) -> SessionFSM:
        """Return the state machine in its initial state."""
        if self._node.config.no_snapshot_restore_on_start:
            # A state machine that keeps its state itself knows which entries it has applied.
            self._state.fsm.begin(replayed_to=stores.log.last_index())
        else:
            self._state.fsm.begin(replayed_to=0)
            await self._initial_state.enter()
        return self._state.fsm

    def _forget_running(self) -> None:
        self.running = None
        self._end_changes()
        if self._typed is not None:
            self._typed.cluster.end_waits(ShutdownError(f"{self._name} was stopped"))

    def _end_changes(self) -> None:
        if self._typed is not None:
            self._typed.changes.end()
            self._typed.cluster.state.turns.wake_all()  # ends the requests of waiting clients

    async def _hand_over(self, seconds: float) -> None:
        await self._jobs.stop()
        running = self.running
        if running is not None and running.coordination is not None:
            await running.coordination.close(seconds)
        if seconds > 0 and running is not None:
            await settle_and_hand_over(running.raft, running.handler.call_streams, seconds)


def _find_marks(stores: Stores) -> list[LogLandmark]:
    """Read the log behind the newest snapshot."""
    try:
        snapshots = () if stores.snapshots is None else stores.snapshots.list()
        return find_marks(stores.log, snapshots[0].index if snapshots else 0)
    except StorageError:  # the server reports it, or does not need these entries
        return []


async def _finish(tasks: Supervisor) -> None:
    """Wait for the tasks that end with the server, but not for ever."""
    if not tasks.tasks:
        return
    _, left = await asyncio.wait(tasks.tasks, timeout=_FINISH_SECONDS_MAX)
    for task in left:
        _log.error(
            "the task that %s had not ended %g s after the server, and was cancelled. This is a"
            " defect of raft-http; nothing is lost",
            task.get_name(),
            _FINISH_SECONDS_MAX,
        )
    await tasks.close()
