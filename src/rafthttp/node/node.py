"""`Node`: one member of a cluster inside an application, from start to stop.

This module connects the parts in the right order: stores, HTTP endpoint, transport, consensus
server, membership, autopilot. An application can do the same by hand with the same parts.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Callable, Sequence
from contextlib import AbstractAsyncContextManager, AsyncExitStack
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, Concatenate, Final, Generic, ParamSpec, Self, TypeVar

from rafthttp.http.access import Authorize, HeadersFactory
from rafthttp.http.dial import Dial
from rafthttp.http.handler import ForwardHandler
from rafthttp.http.probes import probe_paths
from rafthttp.http.tls_files import TLSFiles
from rafthttp.http.validation import parse_path
from rafthttp.node.administration import answer_request
from rafthttp.node.agreement import Agreement, answer_state_request
from rafthttp.node.autopilot import Autopilot, AutopilotConfig
from rafthttp.node.backups import Backups
from rafthttp.node.client_endpoint import ClientEndpoint
from rafthttp.node.connections import Connections
from rafthttp.node.endpoint import Endpoint
from rafthttp.node.formation import Introduction
from rafthttp.node.forwarder import BATCH_SIZE_BYTES_MAX
from rafthttp.node.given_state import GivenState
from rafthttp.node.identity import open_identity
from rafthttp.node.initial_state import InitialState
from rafthttp.node.leader_client import LeaderClient
from rafthttp.node.lifetime import Lifetime, cancel
from rafthttp.node.membership import Membership
from rafthttp.node.monitor import Monitor
from rafthttp.node.mount import mount
from rafthttp.node.one_process import as_only_process
from rafthttp.node.report import Reporter
from rafthttp.node.requests import Requests
from rafthttp.node.running import HAND_OVER_SECONDS, RunningNode
from rafthttp.node.settings import NO_ADDRESS, Settings
from rafthttp.node.status import NodeStatus
from rafthttp.node.stores import Stores, open_stores, own_stores
from rafthttp.raft.config import Config
from rafthttp.raft.errors import ConfigError, RaftError, ShutdownError
from rafthttp.raft.fsm import FSM
from rafthttp.raft.raft import Raft
from rafthttp.raft.refusals import refusable
from rafthttp.raft.storage.protocols import LogStore, SnapshotStore
from rafthttp.raft.transport.network import NetworkTransport
from rafthttp.raft.transport.protocols import ServerAddressProvider
from rafthttp.raft.types import Index, Leader, ServerAddress, ServerID
from rafthttp.state.calls import Calls
from rafthttp.state.changes import Change, Changes
from rafthttp.state.cluster_client import ClusterClient
from rafthttp.state.jobs import Jobs
from rafthttp.state.lock_keeper import Lock, LockBlock, LockKeeper
from rafthttp.state.machine import StateMachine
from rafthttp.state.sessions.client import ClientSession
from rafthttp.state.sessions.envelope import ENVELOPE_SIZE_BYTES, SessionRequest
from rafthttp.state.sessions.fsm import SessionFSM

if TYPE_CHECKING:
    # An application that serves aiohttp or Django does not have Starlette.
    from starlette.applications import Starlette
    from typing_extensions import TypeVar as TypeVarWithDefault

    App = TypeVar("App", bound=Starlette)
    M = TypeVarWithDefault("M", bound=FSM | StateMachine, default=Any)
else:
    M = TypeVar("M")

P = ParamSpec("P")
R = TypeVar("R")

_FORWARD_EXTRA_BYTES: Final = 2 * BATCH_SIZE_BYTES_MAX
"""A forwarded request may have envelopes and many small commands beside its largest command."""


ID_ALONE: Final = ServerID("n1")
"""Id of a node that runs alone and has neither an id nor an address."""


class Node(NodeStatus, Generic[M]):
    """One member of a cluster, on an HTTP port that the application serves.

    Every member gets the same list of members, at every start. Members without data form the
    cluster together, once; a member that lost its disk joins again. Without a list, the node runs
    alone: it starts at once, needs neither id, address nor port, and adds no other member.

    `id`, `address`, `members`, `data_dir`, `secret_file`, `tls` and `trust` may also come from the
    environment: from RAFTHTTP_ID, _ADDRESS, _MEMBERS (with commas), _DATA_DIR, _SECRET_FILE,
    _TLS_CERT, _TLS_KEY, _TLS_CA and _TRUST (with commas). They are read when the node starts; an
    argument comes first.

    Args:
        state_machine: the class of the application's state (`StateMachine`); or an `FSM` object,
            whose commands are bytes. The commands of a `StateMachine` are applied once, however
            often they are sent. So are those of an `FSM` in a `SessionFSM`; every member must wrap
            it then.
        id: name of this member, unique in its cluster for all time. By default it is the address
            that the node has at its first start; the data directory keeps it.
        address: `HOST:PORT` at which the other members reach the application's port.
        members: the addresses of all members, this one included.
        data_dir: directory for log, votes and snapshots. It is created if necessary. A node that
            runs alone may do without: it then forgets everything when it stops.
        secret_file: file with the secret that only members have, one a line: the first is used, all
            are accepted. It is read again when it changes. By default, programs of this user on
            this machine share a file.
        tls: files for TLS to other members, read again when they change. The web server of
            the application needs a certificate, too.
        trust: networks whose hosts are members without that secret, for members in Go.
        log_store: where to keep the log instead of a data directory, as for `Raft.start`. The node
            closes its stores when it stops, also after a start that failed. To start the same node
            again, the stores must be usable after `close`.
        snapshot_store: where to keep snapshots; without it a node with a `log_store` takes none.
        path: the endpoint's path, the same on every member.
        authorize: decides who may use the endpoint. A member needs the secret as well.
        headers: makes further headers for the requests to other members.
        dial: connects to other members in another way than `tls` or plain TCP.
        scheme: `https` if `dial` uses TLS.
        address_provider: returns where to reach a member now, instead of at its address in the
            configuration. Redirects of joins still name the address in the configuration.
        carrier: how streams to other members are opened: `raw`, `websocket` or `auto`, as for
            `Layer`.
        config: settings of the consensus server. Its `local_id` may be left out.
        autopilot: when a server that joins gets its vote, and whether dead servers are removed.
        timeout: seconds for one handshake, one forwarded request or one change of membership.
        call_timeout: seconds for a command or a read with all its attempts; by default `timeout`.

    Attributes:
        state: this process's copy of the state. It may be behind: see `read`.

    Raises:
        ConfigError: an argument is out of bounds, or two exclude each other.
    """

    def __init__(
        self,
        state_machine: type[M] | M,
        *,
        id: str | None = None,  # noqa: A002 - the word that everybody uses for it
        address: str | None = None,
        members: Sequence[str] | None = None,
        data_dir: str | Path | None = None,
        secret_file: str | Path | None = None,
        tls: TLSFiles | None = None,
        trust: Sequence[str] | None = None,
        log_store: LogStore | None = None,
        snapshot_store: SnapshotStore | None = None,
        path: str = "/raft",
        authorize: Authorize | None = None,
        headers: HeadersFactory | None = None,
        dial: Dial | None = None,
        scheme: str = "http",
        address_provider: ServerAddressProvider | None = None,
        carrier: str = "auto",
        config: Config | None = None,
        autopilot: AutopilotConfig | None = None,
        timeout: float = 10.0,
        call_timeout: float | None = None,
    ) -> None:
        self._call_timeout = timeout if call_timeout is None else call_timeout
        if not self._call_timeout > 0:
            raise ConfigError(f"a timeout is {self._call_timeout}; it must be above 0")
        given = GivenState.of(state_machine)
        self.state: M = given.state
        self._fsm = given.fsm
        self._typed = given.typed
        self._calls: Calls | None = None
        self._cluster: ClusterClient | None = None
        self._changes: Changes | None = None
        if given.typed is not None:
            self._calls = Calls(given.typed, self.apply, self.read_index, self._call_timeout)
            self._cluster = ClusterClient(given.typed, self._calls)
            self._changes = Changes(given.typed, self.read_index)
        self.applies_once: Final = given.applies_once
        """Whether a command that is sent several times is applied once."""
        self._initial_state = InitialState(self._fsm)
        self.config = Config() if config is None else config
        given.check_fits(self.config.entry_size_bytes_max)
        id = id or self.config.local_id  # noqa: A001 - as above
        self._given = Settings.parse(id, address, members, data_dir, secret_file, tls, trust)
        super().__init__(self._given)
        self.path = parse_path(path)
        if self.config.local_id not in ("", id):
            raise ConfigError(f"config.local_id is {self.config.local_id!r}, not {id!r}")
        replace(self.config, local_id=self._given.id or ID_ALONE).validate()
        self._autopilot_config = AutopilotConfig() if autopilot is None else autopilot
        self._autopilot_config.validate(self.config.heartbeat_timeout)
        self.timeout = timeout
        self.paths: Final = (self.path, *probe_paths(self.path))
        """The paths that `asgi` serves: the endpoint and its probes."""
        self._own_stores = own_stores(log_store, snapshot_store, data_dir)
        self._connections = Connections(
            path=self.path,
            authorize=authorize,
            headers=headers,
            dial=dial,
            scheme=scheme,
            address_provider=address_provider,
            carrier=carrier,
            timeout=timeout,
        )
        self._is_mounted = False
        self._lifetime = Lifetime(self._name, self._start, self._hand_over)
        self.job: Final = Jobs(self._cluster, self.lock)
        """Declares a function that runs on one process of the cluster at a time."""
        self.asgi: Final = Endpoint(self, self._why_not_running)
        """The endpoint as an ASGI application, for servers and frameworks that take one."""

    async def start(self) -> None:
        """Open the stores and start serving; joining a cluster goes on in the background.

        A node that was stopped can be started again, on another event loop too. Its state machine
        is first restored to the state it had before the first start. If this is cancelled, it first
        waits until everything is closed again.

        Raises:
            StorageError: the data directory cannot be used.
            ConfigError: a setting is missing or malformed; or this is not the first start, and the
                state machine cannot be restored.
            RuntimeError: the node is running.
        """
        await self._lifetime.start()

    async def stop(self, *, hand_over: float = HAND_OVER_SECONDS) -> None:
        """Stop serving and close everything. Idempotent.

        If this is cancelled, the node stops all the same, and the next call waits for that.

        Args:
            hand_over: how many seconds a leader may take to let another member lead first, so that
                clients need not wait for an election. With 0 it does not try.
        """
        if self._running is not None:
            self._check_running()
        await self._lifetime.stop(hand_over)

    async def __aenter__(self) -> Self:
        await self.start()
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.stop()

    def mount(self, app: App, path: str | None = None) -> App:
        """Add this node to a Starlette or FastAPI application, and return the application.

        The application serves the node's endpoint, and starts and stops the node with itself.

        Args:
            app: the application.
            path: the path inside this application. It is needed only if the application is itself
                mounted below a prefix; then it is the rest of the node's path.

        Raises:
            ConfigError: the other members would not look for the endpoint there.
        """
        path = self.path if path is None else path
        if not self.path.endswith(path) or not path.startswith("/"):
            raise ConfigError(f"cannot mount at {path!r}: the node's path is {self.path!r}")
        mount(app, path, self.path, self.asgi, self, self.job)
        self._is_mounted = True
        return app

    @property
    def command_size_bytes_max(self) -> int:
        """Size of the largest command that `apply` accepts."""
        envelope = ENVELOPE_SIZE_BYTES if self.applies_once else 0
        return self.config.entry_size_bytes_max - envelope

    # -- commands and reads

    async def call(
        self, function: Callable[Concatenate[M, P], R], /, *args: P.args, **kwargs: P.kwargs
    ) -> R:
        """Call a command on every copy of the state, and return its result.

            await node.call(Seats.book, "A1", user="ann")

        The command is applied once, also if it must be sent again because a leader fails. A method
        with `@query` runs on this process's copy, after that has every change answered before.

        Args:
            function: a method with `@command` or `@query`, taken from its class.
            args: its positional arguments.
            kwargs: its keyword arguments.

        Raises:
            Exception: whatever the method raised.
            RaftError: its `outcome` says whether the command may still be applied.
            TypeError: the arguments do not fit, and nothing was sent; or the node has no
                `StateMachine`.
        """
        result: R = await self._typed_calls().call(function, args, kwargs)
        return result

    async def call_once(
        self,
        key: str | SessionRequest,
        function: Callable[Concatenate[M, P], R],
        /,
        *args: P.args,
        **kwargs: P.kwargs,
    ) -> R:
        """Call a command for a client that may repeat its request, and apply it once.

        Args:
            key: identifies the request, such as an `Idempotency-Key` with the name of the user. A
                repetition gets the first answer, for at least 10 minutes and usually for 24 hours.
                A large answer (over 64 bytes) may be forgotten earlier; a CommandError then says
                that the command was applied. Or a numbered request of `open_session`.
            function: as for `call`.
            args: as for `call`.
            kwargs: as for `call`.

        Raises:
            RequestReusedError: definite; the key came with another command or other arguments.
            Exception: as `call`.
        """
        result: R = await self._typed_calls().call(function, args, kwargs, key=key)
        return result

    @refusable
    async def read(self) -> M:
        """Return this process's copy of the state, once it has every change answered before.

        It is the living object: use it before the next `await`, and do not change it. In FastAPI,
        `Depends(node.read)` passes it to an endpoint that is an `async def`.

        Raises:
            RaftError: always definite, as a read changes nothing.
        """
        await self._check_running().requests.read_index(None)
        return self.state

    def lock(
        self, name: str, *, ttl: float = 10.0, timeout: float | None = None
    ) -> AbstractAsyncContextManager[Lock]:
        """Run a block of code while no other process of the cluster holds the same lock.

            async with node.lock("invoice/7") as lock:
                await write_invoice(7, fence=lock.fence)

        The lock is renewed as long as the block runs. The locks of one name are given in the order
        of the requests, and a task that asks again for a lock it holds waits for itself.

        If the lock cannot be renewed for 0.9 `ttl`, the block is cancelled, and raises
        `LockLostError`. Only a process that was paused may go on for a moment without the lock;
        `lock.fence` guards against that.

        Args:
            name: of the lock.
            ttl: seconds after which others may take the lock if this process is silent. It is the
                same for all who use this lock.
            timeout: seconds to wait while others hold the lock; 0 to take it only if it is free. By
                default it waits as long as it takes.

        Raises:
            TimedOutError: the lock was not free in time.
            RaftError: no leader could be reached within the node's own timeout.
            LockLostError: see above.
            ConfigError: `ttl` or `timeout` is too small.
            TypeError: the node has no `StateMachine`.
        """
        locks = self._check_running().locks
        if locks is None:
            raise TypeError("locks need a StateMachine; an FSM has no place for them in its log")
        return LockBlock(locks, name, ttl, timeout)

    async def apply(
        self,
        data: bytes,
        *,
        timeout: float | None = None,
        request_id: str | bytes | SessionRequest | None = None,
        request_payload: bytes | None = None,
    ) -> Any:
        """Replicate one command, here or through the leader, and return the state machine's answer.

        A definite refusal (there is no leader yet, or another one) is tried again until the
        deadline. A command that may have reached a leader is sent again only with a `SessionFSM`.
        An answer from another process, or one that was given before, was encoded with msgpack:
        None, bool, int, float, str, bytes, list and dict keep their types.

        Args:
            data: the command.
            timeout: seconds for all attempts together.
            request_id: identifies a request of the application's own client, which may repeat it
                (an `Idempotency-Key`). The command is then applied once, and every repetition gets
                the first answer, for at least 10 minutes and usually for 24 hours. A large answer
                (over 64 bytes) may be forgotten earlier; a CommandError then says that the
                command was applied. Needs a `SessionFSM`.
            request_payload: what the client sent. A repetition with another payload is refused.

        Raises:
            RaftError: its `outcome` says whether the command may still be applied.
            RequestReusedError: see `request_payload`.
            SessionExpiredError: the cluster has forgotten the session of a `SessionRequest`.
            CommandError: the leader's state machine raised. On the leader itself, its own
                exception is raised.
        """
        try:
            requests = self._check_running().requests
            if self._typed is not None and not self._typed.rules.active:
                # Other bytes at the start of the log would mark it as that of another program.
                await self._typed_calls().wait_active(timeout or self._call_timeout)
            return await requests.apply(data, timeout, request_id, request_payload)
        except RaftError:
            await asyncio.sleep(0)  # as `refusable`, which would cost every command a coroutine
            raise

    @refusable
    async def open_session(self, *, timeout: float | None = None) -> ClientSession:
        """Open a session for a client of the application that numbers its requests itself.

        Raises:
            RaftError: always definite; no session was opened.
            ConfigError: the state machine is no `SessionFSM`.
        """
        return await self._check_running().requests.open_session(timeout)

    @refusable
    async def read_index(self, *, timeout: float | None = None) -> Index:
        """Wait until local reads are linearizable, and return the log index they include.

        Raises:
            RaftError: always definite, as a read changes nothing.
        """
        return await self._check_running().requests.read_index(timeout)

    async def linearizable(self, *, timeout: float | None = None) -> None:
        """Wait until local reads are linearizable. Read the state machine after this returns.

        Raises:
            RaftError: as `read_index`.
        """
        await self.read_index(timeout=timeout)

    def changes(self, after: int | None = None) -> AsyncGenerator[Change]:
        """Follow the commands that change the state, in their order, on any member.

            async for change in node.changes(after=last_event_id):
                yield ServerSentEvent(id=str(change.index), data=change.arguments)

        The first change has no command: begin with the present state. So has a later one, if this
        member has the state from a snapshot. Commands that raised an exception are left out. The
        iterator ends when the web server begins to stop, so open pages do not hold it up.

        Args:
            after: the `index` of the last change that was seen, perhaps on another member. If it
                is not too old, the changes go on behind it. The last 10,000 are kept, or 16 MiB.

        Raises:
            RaftError: definite; this member cannot reach the others.
            TypeError: the node has no `StateMachine`.
        """
        if self._changes is None:
            raise TypeError("changes() needs a StateMachine")
        return self._changes.after(after)

    # -- membership and leadership

    @refusable
    async def leave(self, *, timeout: float | None = None) -> None:
        """Ask the cluster to remove this node. The node goes on running, but is no member.

        Raises:
            MembershipError: the cluster refused, or did not do it within the timeout.
        """
        running = self._check_running()
        await running.membership.leave(self.timeout if timeout is None else timeout)

    @refusable
    async def leadership_transfer(
        self, to: str | None = None, *, timeout: float | None = None
    ) -> Leader:
        """Let another member lead, and return the new leader. Only the leader can do this.

        Args:
            to: id of the next leader; by default the voter whose log is longest.
            timeout: as for `Raft.leadership_transfer`.

        Raises:
            LeadershipTransferError: definite; see `Raft.leadership_transfer`.
            NotLeaderError: definite; this node does not lead.
        """
        raft = self._check_running().raft
        if to is None:
            return await raft.leadership_transfer(timeout=timeout)
        target = ServerID(to)
        server = raft.get_configuration().configuration.get(target)
        address = ServerAddress("") if server is None else server.address
        return await raft.leadership_transfer_to_server(target, address, timeout=timeout)

    # -- inside

    def _typed_calls(self) -> Calls:
        if self._calls is None:
            raise TypeError("call() needs a StateMachine; an FSM gets its commands from apply()")
        return self._calls

    async def _start(self, stack: AsyncExitStack) -> None:
        """Start the parts, each after those that it needs. `stack` stops them in reverse order."""
        connections = self._connections
        settings = self._given.with_environment()
        settings.check_complete(keeps_data=self._own_stores is not None, is_typed=bool(self._typed))
        if settings.data_dir is None:
            stack.enter_context(as_only_process())
        address = settings.address or NO_ADDRESS
        if settings.tls is not None:
            stack.push_async_callback(cancel, asyncio.create_task(settings.tls.follow()))
        async with AsyncExitStack() as on_failure:
            if self._own_stores is not None:
                stores, server_id = self._own_stores, settings.id or ServerID(address)
            else:
                stores, server_id = await open_stores(
                    settings.data_dir, settings.id, ServerID(settings.address or ID_ALONE)
                )
            on_failure.callback(stores.close)
            self._settings = replace(settings, id=server_id, address=address)
            config = replace(self.config, local_id=server_id)
            membership = await Membership.open(config, address, settings.members or (), stores)
            identity = await open_identity(server_id, settings, stack)

            backups = Backups(self, stores.snapshots, partial(answer_request, self))
            stack.callback(backups.close)
            answer: ForwardHandler = backups.answer
            if self._typed is not None:
                clients = ClientEndpoint(self, self._typed, self._typed_calls(), answer)
                answer = partial(answer_state_request, self._typed, clients)

            def introduction() -> Introduction:
                return membership.introduction(handler.first_request_at)

            handler, layer = connections.open(
                identity,
                address,
                membership.notes.cluster_id,
                settings.tls,
                forward=partial(self._answer_report, answer),
                introduction=lambda: introduction().pack(),
                forward_size_bytes_max=config.entry_size_bytes_max + _FORWARD_EXTRA_BYTES,
            )
            handler.join_refusal = membership.join_refusal
            transport = NetworkTransport(
                layer, timeout=self.timeout, address_provider=connections.address_provider
            )
            on_failure.push_async_callback(transport.close)
            leader_client = LeaderClient(
                layer, transport.address_of, pending_bytes_max=config.pending_bytes_max
            )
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
        self._running = running = RunningNode(
            loop=asyncio.get_running_loop(),
            raft=raft,
            layer=layer,
            handler=handler,
            membership=membership,
            autopilot=Autopilot(raft, self._autopilot_config, config.heartbeat_timeout),
            leader_client=leader_client,
            requests=Requests(
                raft,
                leader_client,
                command_size_bytes_max=self.command_size_bytes_max,
                sessions=self.applies_once,
                timeout=self._call_timeout,
            ),
            monitor=Monitor(
                raft,
                layer,
                transport.address_of,
                Reporter(raft, self.health, handler.conflict, settings.data_dir),
            ),
            end_streams=self._end_changes,
            locks=None
            if self._cluster is None
            else LockKeeper(self._cluster, server_id, self.timeout),
        )
        self._was_started = True
        stack.callback(self._forget_running)
        running.start_tasks(stack)
        if self._typed is not None:
            self._agreement = Agreement(raft, layer, transport.address_of, self._typed)
            stack.push_async_callback(cancel, asyncio.create_task(self._agreement.run()))
        membership.start(raft, layer, transport, introduction, timeout=self.timeout)
        stack.push_async_callback(membership.close)
        if not self._is_mounted:
            self.job.start()

    async def _prepared_fsm(self, stores: Stores) -> SessionFSM:
        """Return the state machine in its initial state."""
        if self.config.no_snapshot_restore_on_start:
            # A state machine that keeps its state itself knows which entries it has applied.
            self._fsm.begin(replayed_to=stores.log.last_index())
        else:
            self._fsm.begin(replayed_to=0)
            await self._initial_state.enter()
        return self._fsm

    def _forget_running(self) -> None:
        self._running = None
        self._end_changes()
        if self._cluster is not None:
            self._cluster.end_waits(ShutdownError(f"{self._name} was stopped"))

    def _end_changes(self) -> None:
        if self._changes is not None:
            self._changes.end()

    async def _hand_over(self, seconds: float) -> None:
        await self.job.stop()
        running = self._running
        if running is not None and running.locks is not None:
            await running.locks.close(seconds)
        if seconds > 0 and running is not None:
            await running.raft.hand_over(timeout=seconds)
