"""The clients through which the adapters reach the cache."""

from __future__ import annotations

import os
from collections.abc import Generator, Sequence
from contextlib import contextmanager
from functools import cache, partial
from typing import Any, Final, NamedTuple, TypeVar

from rafthttp.client.client import AsyncClient, Client
from rafthttp.client.direct import Guard
from rafthttp.client.features.cache import reader_of
from rafthttp.contrib.members import find_members, situation
from rafthttp.contrib.memory import member_in_memory
from rafthttp.contrib.outages import Outage
from rafthttp.contrib.reports import report_ignored
from rafthttp.features.cache.handles import AsyncCache, Cache
from rafthttp.features.cache.local.reader import Reader
from rafthttp.features.cache.requests import Request
from rafthttp.features.requests import Decoding
from rafthttp.host.guesses import callers
from rafthttp.host.guesses.runners import is_test_process
from rafthttp.http.address_lists import split_list
from rafthttp.raft.errors import RaftError, SessionExpiredError
from rafthttp.raft.support.effects import note_effect
from rafthttp.raft.support.generations import generation
from rafthttp.state.sessions.patience import PATIENCE

_T = TypeVar("_T")

_NO_WORKER: Final = (0, None, None)


class _Clients(NamedTuple):
    """The clients for `made_from`, which were the right ones in `situation`."""

    situation: object
    made_from: object
    blocking: Client
    on_loop: AsyncClient
    outage: Outage


class Caches:
    """The namespace `default` of one cluster. Each call goes to the members that are known then.

    Attributes:
        blocking: for threads.
        on_loop: for coroutines.
        for_results: like `blocking`, but within `patiently` its calls wait out an outage.

    Raises:
        ConfigError: an option is not valid.
        TypeError: `Client` has no such option.
    """

    def __init__(self, listed: Sequence[str], options: dict[str, Any]) -> None:
        self._listed = listed
        self._options = options
        self._clients = _Clients(None, None, Client(**options), AsyncClient(**options), Outage())
        self._of_worker: tuple[int, _Clients | None, Reader | None] = _NO_WORKER
        self.blocking: Final = Cache(self._send, reader=self.reader)
        self.for_results: Final = Cache(self._send_for_results)
        self.on_loop: Final = AsyncCache(self._send_on_loop, reader=self._reader_on_loop)

    def reader(self) -> Reader | None:
        """Return the reader for a blocking call.

        Finding the members takes a quarter of a local read. A worker has its node for good, so it
        does that only for the calls that it sends.
        """
        own, clients, reader = self._of_worker
        if own != generation() or clients is not self._clients or reader is None:
            clients = self._current()
            reader, node = reader_of(clients.blocking._background), clients.outage.node
            is_worker = node is not None and node.process.is_worker and not is_test_process()
            self._of_worker = (generation(), clients, reader) if is_worker else _NO_WORKER
        return reader

    def _reader_on_loop(self) -> Reader | None:
        return reader_of(self._current().on_loop._background)

    def _send(self, request: Request[Any]) -> bytes:
        try:
            _, _, client, _, outage = self._current()
            call = outage.admit(is_query=request.operation.is_query, is_stale=request.is_stale)
            answer = client._own_writes.send(client._use, request, partial(outage.guard, call))
        except RaftError:
            note_effect()  # the view may have written to its database, and expects no such error
            raise
        outage.has_answered |= not request.is_stale
        return answer

    def _send_for_results(self, request: Request[Any]) -> bytes:
        if (patience := PATIENCE.get()) is None:
            return self._send(request)
        _, _, client, _, outage = self._current()
        try:
            answer = client._own_writes.send(client._use, request, patience)
        except SessionExpiredError:  # unlike a message, a result can be stored twice
            answer = client._own_writes.send(client._use, request, patience)
        outage.has_answered |= not request.is_stale
        return answer

    async def _send_on_loop(self, request: Request[Any]) -> bytes:
        try:
            _, _, blocking, client, outage = self._current()
            call = outage.admit(is_query=request.operation.is_query, is_stale=request.is_stale)
            answer = await blocking._own_writes.send_on_loop(
                client._use, request, partial(outage.guard, call)
            )
        except RaftError:
            note_effect()
            raise
        outage.has_answered |= not request.is_stale
        return answer

    @property
    def client(self) -> Client:
        """The blocking client for the members that are known now."""
        return self._current().blocking

    @property
    def async_client(self) -> AsyncClient:
        """The same for coroutines, which may run on the event loop of the node."""
        return self._current().on_loop

    def ask(self, call: Decoding[_T]) -> _T:
        """Return the result of a call of a queue or a broadcast.

        In an outage it fails at once, except within `patiently`.
        """
        with never_definite():
            _, _, client, _, outage = self._current()
            result = client._ask(call, _choose_guard(outage, call))
        outage.has_answered = True
        return result

    async def ask_on_loop(self, call: Decoding[_T]) -> _T:
        """Do the same as `ask`, and let the running event loop wait."""
        with never_definite():
            _, _, _, client, outage = self._current()
            result = await client._ask(call, _choose_guard(outage, call))
        outage.has_answered = True
        return result

    def count_ignored(self) -> None:
        """Count an ignored error in the metrics of this host's member, if it has one."""
        if (node := self._clients.outage.node) is not None:
            report_ignored(node)

    def _current(self) -> _Clients:
        """Return the clients. Those that it replaces close behind their last call."""
        clients, now = self._clients, situation()
        if now != clients.situation:
            options = self._options
            members = find_members(self._listed, options.get("path"))
            variables = {k: os.environ.get(k) for k in os.environ if k.startswith("RAFTHTTP_")}
            if (made_from := (members, variables)) == clients.made_from:
                clients = clients._replace(situation=now)
            else:
                pair = Client(members, **options), AsyncClient(members, **options)
                node = None if isinstance(members, Sequence) else members
                clients = _Clients(now, made_from, *pair, Outage(node))
            self._clients = clients
        return clients


def _choose_guard(outage: Outage, call: Decoding[Any]) -> Guard:
    return PATIENCE.get() or partial(outage.guard, outage.admit(is_query=call.operation.is_query))


class _CachesInMemory(Caches):
    """Those of `memory.py`."""

    def _current(self) -> _Clients:
        node, clients = member_in_memory(), self._clients
        if clients.made_from is not node:
            self._clients = clients = _Clients(
                None, node, Client(node), AsyncClient(node), Outage()
            )
        return clients


@cache
def caches_in_memory() -> Caches:
    """Return the caches of a member in memory, which are empty for each test."""
    return _CachesInMemory((), {})


_shared: Final[list[Caches]] = []
"""A list, because an option may have no hash."""


def caches_for(members: str | Sequence[str] | None, **options: Any) -> Caches:
    """Return the caches of a cluster. Equal arguments share their connections.

    Nothing is read or connected before the first call.

    Args:
        members: their addresses, as people type lists. Without any, see `members.py`.
        options: those of `Client`.
    """
    listed = split_list(members or (), "members")
    for caches in _shared:
        if (caches._listed, caches._options) == (listed, options):
            return caches
    _shared.append(caches := Caches(listed, options))
    return caches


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
