"""Take the connection of an upgrade request away from uvicorn.

ASGI has no way to do that. This module uses uvicorn's *cycle*, the object that runs the application
for one request or WebSocket, and the protocol of its connection. It uses only what these have had
since 0.30, and does not import uvicorn.
"""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Callable, Generator, Iterable, Mapping
from contextlib import contextmanager
from typing import Any, Final
from weakref import WeakKeyDictionary

from rafthttp.http.streams.handshake import RAFT_PROTOCOL
from rafthttp.raft.transport.socket_stream import TransportStream

_USED_OF_PROTOCOL: Final = ("connections", "flow", "server_state", "_unset_keepalive_if_required")
_USED_OF_CYCLE: Final = ("disconnected", "keep_alive", "response_started")


def find_cycle(scope: Mapping[str, Any], receive: object) -> Any:
    """Return uvicorn's object for a request, or None under another server."""
    if _is_cycle(cycle := getattr(receive, "__self__", None)):
        return cycle
    if "uvicorn" not in sys.modules:
        return None
    # Middleware has wrapped `receive`, and may have copied the scope and begun another task.
    for task in asyncio.all_tasks():
        frame = getattr(task.get_coro(), "cr_frame", None)
        if frame is None or frame.f_code.co_name != "run_asgi":
            continue
        if _is_cycle(cycle := frame.f_locals.get("self")) and any(
            key in scope and cycle.scope.get(key) is scope[key] for key in ("headers", "state")
        ):
            return cycle
    return None


def _is_cycle(owner: object) -> bool:
    is_theirs = any(one.__module__.startswith("uvicorn.") for one in type(owner).__mro__)
    return is_theirs and hasattr(owner, "transport")


def find_config(receive: object) -> Any:
    """Return uvicorn's `Config`, given the `receive` of a lifespan; None under another server."""
    return getattr(getattr(receive, "__self__", None), "config", None)


def asks_for_stream(headers: Iterable[tuple[bytes, bytes]]) -> bool:
    """Return whether a request offers the raw upgrade, or a WebSocket with our subprotocol."""
    return any(
        token.strip().decode("latin-1") == RAFT_PROTOCOL
        for name, value in headers
        if name in (b"upgrade", b"sec-websocket-protocol")
        for token in value.lower().split(b",")
    )


def unparsed(cycle: Any) -> bytes:
    """Return the bytes behind a request: those that wait in h11, and those kept from the parser."""
    waiting = getattr(getattr(cycle, "conn", None), "trailing_data", (b"",))[0]
    kept: bytes = getattr(cycle.transport.get_protocol(), "unparsed", b"")
    return bytes(waiting) + kept


class _KeepsUnparsed:
    """A base class before uvicorn's protocol for httptools. No ordinary request runs its code."""

    unparsed = b""

    def _get_upgrade(self: Any) -> Any:
        # uvicorn calls this while it handles the parser's exception, which has the end of the head.
        _, error, traceback = sys.exc_info()
        is_parsed = type(error).__name__ == "HttpParserUpgrade"
        upgrade = super()._get_upgrade()  # type: ignore[misc]  # of the next base class
        if error and traceback and is_parsed and upgrade == RAFT_PROTOCOL.encode():
            self.unparsed = traceback.tb_frame.f_locals.get("data", b"")[error.args[0] :]
            self.flow.pause_reading()
        return upgrade


def keep_unparsed(config: Any) -> None:
    """Let a server's future connections keep the bytes that arrive with the head of an upgrade.

    With httptools, uvicorn drops these bytes before the application runs.
    """
    protocol = getattr(config, "http_protocol_class", None)
    if (
        isinstance(protocol, type)
        and not hasattr(protocol, "unparsed")
        and any(one.__module__.endswith(".httptools_impl") for one in protocol.__mro__)
    ):
        config.http_protocol_class = type(protocol.__name__, (_KeepsUnparsed, protocol), {})


class _OpenStreams:
    """Stands for all streams of a server in its set of connections, while there are any.

    When uvicorn stops, it closes the connections in that set and waits for them. It also counts
    them for `--limit-concurrency`, which is meant for the application's requests.
    """

    def __init__(self, connections: set[object]) -> None:
        self._connections = connections
        self._streams: set[TransportStream] = set()
        self.is_stopping = False

    def add(self, stream: TransportStream) -> None:
        def discard() -> None:
            self._streams.discard(stream)
            if not self._streams:
                self._connections.discard(self)

        self._streams.add(stream)
        self._connections.add(self)
        stream.add_lost_callback(discard)

    def retire(self, within: float) -> None:
        """Do nothing: the server stops soon (`--timeout-lame-duck`), and works until then."""

    def shutdown(self) -> None:
        """Close the streams: the server stops."""
        self.is_stopping = True
        for stream in list(self._streams):
            stream.stop()


_OPEN_STREAMS: Final[WeakKeyDictionary[object, _OpenStreams]] = WeakKeyDictionary()


def _streams_of(protocol: Any) -> _OpenStreams:
    return _OPEN_STREAMS.setdefault(protocol.server_state, _OpenStreams(protocol.connections))


def take_over(protocol: Any, head: bytes, leftover: bytes) -> TransportStream:
    """Write `head`, and turn the connection of uvicorn's protocol into a stream."""
    transport = protocol.transport
    protocol._unset_keepalive_if_required()
    # uvicorn takes the client for disconnected: it forgets the connection, and drops what the
    # application or its middleware still sends. If given an error, it leaves the transport open.
    protocol.connection_lost(ConnectionResetError("taken over"))
    transport.write(head)
    stream = TransportStream.adopt(transport, leftover)
    _streams_of(protocol).add(stream)
    return stream


class Upgrade:
    """A request for a stream, on a connection of one of uvicorn's own protocol classes."""

    def __init__(self, cycle: Any, protocol: Any) -> None:
        self._cycle = cycle
        self._protocol = protocol

    @classmethod
    def find(cls, scope: Mapping[str, Any], receive: object) -> Upgrade | None:
        """Return the upgrade, or None if the request is none, or its connection cannot be taken."""
        if scope.get("method") != "GET" or not asks_for_stream(scope["headers"]):
            return None
        cycle = find_cycle(scope, receive)
        if cycle is None or cycle.transport.is_closing():
            return None
        protocol = cycle.transport.get_protocol()
        if not (
            all(hasattr(protocol, name) for name in _USED_OF_PROTOCOL)
            and all(hasattr(cycle, name) for name in _USED_OF_CYCLE)
        ):
            return None
        keep_unparsed(getattr(protocol, "config", None))  # there may have been no lifespan
        upgrade = cls(cycle, protocol)
        return upgrade if upgrade._can_be_taken() else None

    def _can_be_taken(self) -> bool:
        cycle, protocol = self._cycle, self._protocol
        # In HTTP/2, or with a later request behind this one, the connection has other users.
        is_alone = getattr(protocol, "cycle", None) is cycle
        return (
            is_alone
            and cycle.keep_alive  # uvicorn clears it when it stops
            and not (cycle.response_started or cycle.disconnected or cycle.transport.is_closing())
            and not _streams_of(protocol).is_stopping
        )

    @contextmanager
    def waiting(self, on_stop: Callable[[], object]) -> Generator[None]:
        """Read nothing until the response, and call `on_stop` if the server stops meanwhile."""
        protocol, shutdown = self._protocol, self._protocol.shutdown

        def stop() -> None:
            shutdown()
            on_stop()

        protocol.flow.pause_reading()
        protocol.shutdown = stop
        try:
            yield
        finally:
            del protocol.shutdown

    def take(self, head: bytes) -> TransportStream:
        """Write `head` and hand over the connection.

        Raises:
            ConnectionError: The client has disconnected, the request is answered, or the server
                stops.
        """
        if not self._can_be_taken():
            raise ConnectionResetError("the client has disconnected, or the server stops")
        return take_over(self._protocol, head, unparsed(self._cycle))
