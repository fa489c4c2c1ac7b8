"""`TCPStreamLayer` carries streams over plain TCP, for clusters without HTTP.

It corresponds to hashicorp/raft's tcp_transport.go.
"""

from __future__ import annotations

import asyncio
import ssl
from collections.abc import Callable
from typing import Any, Final

from rafthttp.raft.errors import ConfigError, PeerUnreachableError, TransportError
from rafthttp.raft.transport.connector import Connector
from rafthttp.raft.transport.protocols import Stream
from rafthttp.raft.transport.socket_stream import TransportStream, format_address
from rafthttp.raft.types import ServerAddress, ServerID

# The most streams that wait for `accept`. The transport takes each at once.
_ACCEPTED_MAX: Final = 128

# How long a peer may take to send the header.
_HEADER_SECONDS: Final = 10.0


class TCPStreamLayer:
    """Implements `StreamLayer`. Create one with `listen`.

    Anybody who can connect to the port is a peer, unless TLS demands a certificate of it. Without
    that, use it only on a private network.
    """

    def __init__(
        self,
        address: ServerAddress,
        header: bytes = b"",
        client_context: ssl.SSLContext | None = None,
    ) -> None:
        self._address = address
        self._header = header
        self._client_context = client_context
        self._without_header: dict[_HeaderReader, None] = {}  # ordered, so that simulations repeat
        self._server: asyncio.Server | None = None
        # None means that the layer is closed.
        self._accepted: asyncio.Queue[TransportStream | None] = asyncio.Queue()
        self._connector = Connector()
        self._closed = False

    @classmethod
    async def listen(
        cls,
        host: str,
        port: int = 0,
        advertise: ServerAddress | None = None,
        *,
        header: bytes = b"",
        server_context: ssl.SSLContext | None = None,
        client_context: ssl.SSLContext | None = None,
    ) -> TCPStreamLayer:
        """Listen for peers on `host:port`.

        Args:
            host: The interface to listen on.
            port: The port to listen on; 0 chooses a free one.
            advertise: The address at which peers reach this server, if it is another one.
            header: The bytes with which each connection begins, for programs that have several
                protocols on one port. Connections that begin otherwise are closed.
            server_context: Accept TLS only.
            client_context: Dial with TLS. The peer's certificate must have the dialled host's name,
                unless the context does without.

        Raises:
            ConfigError: Only one of the two contexts is given.
            TransportError: The server cannot listen there.
        """
        if (server_context is None) != (client_context is None):
            raise ConfigError("server_context and client_context are needed together")
        layer = cls(advertise or ServerAddress(""), header, client_context)
        loop = asyncio.get_running_loop()
        try:
            server = await loop.create_server(
                lambda: TransportStream(layer.on_connected), host, port, ssl=server_context
            )
        except OSError as error:
            raise TransportError(f"cannot listen on {host}:{port}: {error}") from error
        layer._server = server
        if advertise is None:
            layer._address = ServerAddress(format_address(server.sockets[0].getsockname()))
        return layer

    @property
    def address(self) -> ServerAddress:
        """The address at which peers reach this server (`StreamLayer`)."""
        return self._address

    async def accept(self) -> Stream:
        """Wait for the next stream that a peer opens (`StreamLayer`)."""
        stream = None if self._closed else await self._accepted.get()
        if stream is None:
            raise TransportError("the stream layer is closed")
        return stream

    async def dial(
        self, address: ServerAddress, timeout: float, peer_id: ServerID | None = None
    ) -> Stream:
        """Open a stream to a peer (`StreamLayer`)."""
        del peer_id  # no server proves its id here
        name, _, port = address.rpartition(":")
        host = name.strip("[]")
        options: dict[str, Any] = {}
        if self._client_context is not None:
            options = {"ssl": self._client_context, "server_hostname": host}
        try:
            async with asyncio.timeout(timeout):
                _, stream = await self._connector.connect(
                    TransportStream, host, int(port), **options
                )
        except TimeoutError as error:
            raise PeerUnreachableError(f"cannot connect to {address} in {timeout:g} s") from error
        except (OSError, ValueError, OverflowError) as error:
            raise PeerUnreachableError(f"cannot connect to {address}: {error}") from error
        stream.keep_alive()
        if self._header:
            stream.write(self._header)
        return stream

    async def close(self) -> None:
        """Accept no more streams (`StreamLayer`)."""
        if self._closed:
            return
        self._closed = True
        if self._server is not None:
            self._server.close()
        for reader in self._without_header:
            reader.stream.abort()
        while not self._accepted.empty():
            stream = self._accepted.get_nowait()
            if stream is not None:
                stream.abort()
        self._accepted.put_nowait(None)

    def on_connected(self, stream: TransportStream) -> None:
        """Take a new connection of a peer. Called by its stream."""
        if self._closed or self._accepted.qsize() + len(self._without_header) >= _ACCEPTED_MAX:
            stream.abort()
        elif self._header:
            reader = _HeaderReader(stream, self._header, self._on_header)
            self._without_header[reader] = None
            stream.start(reader)
        else:
            stream.keep_alive()
            self._accepted.put_nowait(stream)

    def _on_header(self, reader: _HeaderReader, leftover: bytes | None) -> None:
        """Hand a stream over behind its header. `leftover` is None if it had another one."""
        self._without_header.pop(reader, None)
        if leftover is None or self._closed:
            reader.stream.abort()
        else:
            reader.stream.rewind(leftover)
            self._accepted.put_nowait(reader.stream)


class _HeaderReader:
    """Receives the first bytes of an accepted stream (`StreamReceiver`).

    Args:
        stream: The stream.
        header: How it has to begin.
        on_end: Called with the bytes behind the header, or with None if there was none.
    """

    def __init__(
        self,
        stream: TransportStream,
        header: bytes,
        on_end: Callable[[_HeaderReader, bytes | None], None],
    ) -> None:
        self.stream = stream
        self._header = header
        self._on_end = on_end
        self._received = b""
        self._timeout = asyncio.get_running_loop().call_later(_HEADER_SECONDS, stream.abort)

    def data_received(self, data: bytes) -> None:
        """Compare what has arrived with the header."""
        self._received += data
        begun = self._received[: len(self._header)]
        if not self._header.startswith(begun):
            self._end(None)
        elif begun == self._header:
            self._end(self._received[len(begun) :])

    def closed(self, error: Exception | None) -> None:
        """Note that the peer has left."""
        self._end(None)

    def pause_writing(self) -> None:
        """Do nothing: nothing is written."""

    def resume_writing(self) -> None:
        """Do nothing: nothing is written."""

    def _end(self, leftover: bytes | None) -> None:
        self._timeout.cancel()
        self._on_end(self, leftover)
