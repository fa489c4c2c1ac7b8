"""`AdapterCluster`: how the adapters reach the cache, locks, queues and broadcasts."""

from __future__ import annotations

import os
from collections.abc import Generator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from functools import cache, partial
from typing import Any, Final, NamedTuple, TypeVar

from rafthttp.client.client import AsyncClient, Client
from rafthttp.client.direct import Guard
from rafthttp.client.features.cache import reader_of
from rafthttp.contrib.members import Members, find_members, situation
from rafthttp.contrib.memory import member_in_memory
from rafthttp.contrib.options import (
    ConnectionOptions,
    parse_connection,
)
from rafthttp.contrib.outages import Outage
from rafthttp.contrib.reports import report_ignored
from rafthttp.contrib.start_checks import find_key_error, warn_of_missing_key
from rafthttp.features.cache.handles import AsyncCache, Cache
from rafthttp.features.cache.local.reader import Reader
from rafthttp.features.cache.pending_writes import PendingWrites
from rafthttp.features.cache.requests import Request
from rafthttp.features.requests import Decoding, FeatureCall
from rafthttp.host.guesses import callers
from rafthttp.host.guesses.runners import is_test_process
from rafthttp.raft.errors import RaftError, SessionExpiredError
from rafthttp.raft.support.effects import note_effect
from rafthttp.raft.support.generations import generation
from rafthttp.state.sessions.patience import PATIENCE

_T = TypeVar("_T")


class _ClientPair(NamedTuple):
    """A blocking and an async client for the same members.

    Attributes:
        situation: The pair stays the right one while `situation()` returns this value.
        made_from: The clients were created for these members and environment variables.
        blocking: Threads use this client.
        on_loop: Coroutines use this client.
        outage: It lets the calls of both clients fail at once while there is no leader.
    """

    situation: object
    made_from: object
    blocking: Client
    on_loop: AsyncClient
    outage: Outage


@dataclass(frozen=True, slots=True)
class _WorkerReader:
    """The reader of a web server's worker, with the process and clients for which it is valid."""

    generation: int
    clients: _ClientPair
    reader: Reader


class AdapterCluster:
    """One cluster, as the adapters use it. Each call goes to the members that are known then.

    Attributes:
        blocking: This is the cache's namespace `default`, for threads.
        on_loop: This is the same namespace, for coroutines.
        for_routes: It is like `blocking`, but its calls wait while a member restarts.
        for_results: It is like `for_routes`, but within `patiently` its calls wait out an outage.
        for_groups: It is like `for_results`, for coroutines.

    Raises:
        ConfigError: An option is not valid.
    """

    def __init__(self, options: ConnectionOptions) -> None:
        self.options: Final = options
        # These clients only check the options. The first call replaces them.
        self._clients = _ClientPair(None, None, *self._create_clients(None), Outage())
        self._worker_reader: _WorkerReader | None = None
        pending = PendingWrites()
        self.blocking: Final = Cache(self._send, reader=self.reader, pending=pending)
        self.for_routes: Final = Cache(self._send_for_routes)
        self.for_results: Final = Cache(self._send_for_results)
        self.for_groups: Final = AsyncCache(self._send_for_groups)
        self.on_loop: Final = AsyncCache(
            self._send_on_loop, reader=self._find_reader_on_loop, pending=pending
        )

    def reader(self) -> Reader | None:
        """Return the reader of this host's shared memory for a blocking call, if there is one.

        Finding the members takes a quarter of a local read. A web server's worker has its node for
        good, so it caches the reader, and finds the members only for the calls that it sends.
        """
        cached = self._worker_reader
        if cached and cached.generation == generation() and cached.clients is self._clients:
            return cached.reader
        clients = self._find_clients()
        reader = reader_of(clients.blocking.internals.get_background)
        node = clients.outage.node
        is_worker = node is not None and node.process.is_worker and not is_test_process()
        if is_worker and reader is not None:
            self._worker_reader = _WorkerReader(generation(), clients, reader)
        else:
            self._worker_reader = None
        return reader

    def _find_reader_on_loop(self) -> Reader | None:
        return reader_of(self._find_clients().on_loop.internals.get_background)

    def _send(self, request: Request[Any]) -> bytes:
        """Send a request of the cache. In an outage, it fails at once."""
        try:
            clients = self._find_clients()
            guard = _admit_request(clients.outage, request)
            answer = clients.blocking.internals.send_to_cache(request, guard)
        except RaftError:
            note_effect()  # the view may have written to its database, and expects no such error
            raise
        _note_answer(clients.outage, request)
        return answer

    def _send_for_routes(self, request: Request[Any]) -> bytes:
        """Send a request that a task depends on. It waits while a member restarts."""
        request.outlasts_restart = True
        return self._send(request)

    async def _send_for_groups(self, request: Request[Any]) -> bytes:
        """Send a request that a broadcast depends on. It waits for as long as a broadcast does."""
        with never_definite():
            clients = self._find_clients()
            guard = _admit_message(clients.outage, request)
            answer = await clients.on_loop.internals.send_to_cache(request, guard)
        _note_answer(clients.outage, request)
        return answer

    def _send_for_results(self, request: Request[Any]) -> bytes:
        """Send a request for a task's result. Within `patiently`, it waits out an outage."""
        if (patience := PATIENCE.get()) is None:
            return self._send_for_routes(request)
        clients = self._find_clients()
        try:
            answer = clients.blocking.internals.send_to_cache(request, patience)
        except SessionExpiredError:  # unlike a message, a result can be stored twice
            answer = clients.blocking.internals.send_to_cache(request, patience)
        _note_answer(clients.outage, request)
        return answer

    async def _send_on_loop(self, request: Request[Any]) -> bytes:
        """Send a request of the cache from a coroutine. In an outage, it fails at once."""
        try:
            clients = self._find_clients()
            guard = _admit_request(clients.outage, request)
            answer = await clients.on_loop.internals.send_to_cache(request, guard)
        except RaftError:
            note_effect()  # the view may have written to its database, and expects no such error
            raise
        _note_answer(clients.outage, request)
        return answer

    @property
    def client(self) -> Client:
        """This blocking client reaches the members that are known now."""
        return self._find_clients().blocking

    @property
    def async_client(self) -> AsyncClient:
        """This client is for coroutines, which may run on the event loop of the node."""
        return self._find_clients().on_loop

    @property
    def outage(self) -> Outage:
        """This object tracks whether the members that are known now have a leader."""
        return self._find_clients().outage

    def ask(self, call: Decoding[_T]) -> _T:
        """Return the result of a call of a queue or a broadcast.

        In an outage it fails at once, except while a member restarts, and within `patiently`.
        """
        with never_definite():
            clients = self._find_clients()
            result = clients.blocking.internals.ask(call, _admit_message(clients.outage, call))
        clients.outage.has_answered = True
        return result

    async def ask_on_loop(self, call: Decoding[_T]) -> _T:
        """Return the result of a call of a queue or a broadcast, as `ask` does, to a coroutine."""
        with never_definite():
            clients = self._find_clients()
            result = await clients.on_loop.internals.ask(call, _admit_message(clients.outage, call))
        clients.outage.has_answered = True
        return result

    def require_key(self) -> None:
        """Raise `ConfigError` if the key cannot be read. A worker calls this at its start.

        The client of a node reaches its own host without a key, so only the option counts for it.
        """
        error = find_key_error(self.options)
        if error and (self.options.client_arguments.get("key_file") or self.outage.node is None):
            raise error

    def count_ignored(self) -> None:
        """Count an ignored error in the metrics of this host's member, if it has one."""
        if (node := self._clients.outage.node) is not None:
            report_ignored(node)

    def _find_clients(self) -> _ClientPair:
        """Return the clients for the members that are known now.

        If the members or the variables have changed, new clients replace the old ones, which close
        after their last call.
        """
        clients = self._clients
        current_situation = situation()
        if current_situation == clients.situation:
            return clients
        members = find_members(self.options.members, self.options.client_arguments.get("path"))
        variables = {name: os.getenv(name) for name in os.environ if name.startswith("RAFTHTTP_")}
        made_from = (members, variables)
        if made_from == clients.made_from:
            clients = clients._replace(situation=current_situation)
        else:
            blocking, on_loop = self._create_clients(members)
            node = None if isinstance(members, Sequence) else members
            clients = _ClientPair(current_situation, made_from, blocking, on_loop, Outage(node))
        self._clients = clients
        return clients

    def _create_clients(self, members: Members | None) -> tuple[Client, AsyncClient]:
        """Return a blocking and an async client whose stale reads see each other's writes."""
        blocking = Client(members, **self.options.client_arguments)
        on_loop = AsyncClient(members, **self.options.client_arguments)
        on_loop.internals.own_writes = blocking.internals.own_writes
        return blocking, on_loop


def _admit_request(outage: Outage, request: FeatureCall) -> Guard:
    """Raise `TimedOutError` in an outage. Else return a guard that ends the wait if one begins."""
    call = outage.admit(
        is_query=request.operation.is_query,
        is_stale=request.is_stale,
        outlasts_restart=request.outlasts_restart,
    )
    return partial(outage.guard, call)


def _note_answer(outage: Outage, request: Request[Any]) -> None:
    """Note that a leader has answered, unless the request was a stale read, which needs none."""
    if not request.is_stale:
        outage.has_answered = True


def _admit_message(outage: Outage, call: FeatureCall) -> Guard:
    """Let a call wait out a restart, or any outage within `patiently`, and return its guard."""
    if (patience := PATIENCE.get()) is not None:
        return patience
    call.outlasts_restart = True
    return _admit_request(outage, call)


class _ClusterInMemory(AdapterCluster):
    """The cluster of the adapters for tests. Its only member is in the memory of this process."""

    def _find_clients(self) -> _ClientPair:
        node = member_in_memory()
        if self._clients.made_from is not node:
            self._clients = _ClientPair(None, node, *self._create_clients(node), Outage())
        return self._clients


@cache
def cluster_in_memory() -> AdapterCluster:
    """Return a cluster of one member in memory, which is empty for each test."""
    return _ClusterInMemory(ConnectionOptions(members=(), client_arguments={}))


_shared: Final[list[AdapterCluster]] = []
"""These clusters are in use. They are in a list, because an option may have no hash."""


def cluster_for(members: str | Sequence[str] | None, **options: Any) -> AdapterCluster:
    """Return the cluster for an adapter's settings. Equal settings share their connections.

    Nothing is connected before the first call. A key that cannot be read gives a warning.

    Args:
        members: These are the addresses, as people type lists. Without any, see `members.py`.
        options: These are the connection's options; see `options.py`.

    Raises:
        ConfigError: An option is unknown or not valid.
        TypeError: An option has the wrong type.
    """
    connection = parse_connection(members, options)
    for cluster in _shared:
        if cluster.options == connection:
            return cluster
    cluster = AdapterCluster(connection)
    _shared.append(cluster)
    warn_of_missing_key(connection)
    return cluster


@contextmanager
def never_definite() -> Generator[None]:
    """Keep the current request from being answered as definite if a block raises `RaftError`."""
    try:
        yield
    except RaftError:
        note_effect()
        raise


def expect_blocked_loop() -> None:
    """Note that blocking calls may come from the event loop of the web server.

    A mounted node that starts later under uvicorn then has workers by default, if it can.
    """
    callers.blocks_loop = True
