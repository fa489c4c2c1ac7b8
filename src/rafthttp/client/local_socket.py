"""`LocalSocket`: a pool of connections to this host's member (`node/workers/client_frames.py`).

A connection carries one call at a time, and is closed if its caller stops waiting. So a late answer
reaches nobody.
"""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Callable
from typing import Final

import msgspec

from rafthttp.http.messages import NOTHING_DONE, ForwardResponse
from rafthttp.http.outgoing.requests import CONNECTIONS_MAX, IDLE_CONNECTIONS_MAX
from rafthttp.http.streams.call_frames import NOT_DONE, FrameReader
from rafthttp.node.workers import client_frames
from rafthttp.raft.errors import ForwardError, Outcome
from rafthttp.raft.support.timeouts import Timeouts
from rafthttp.raft.transport.socket_stream import TransportStream

_ENDED: Final = "it has closed the connection"


class LocalSocket:
    """The connections of one client. All methods run on one event loop. End it with `close`.

    Args:
        name: of the client.
        connect: returns a socket that does not block, or raises `NoMemberError`.
        note_memory: gets `ClientWelcome.memory` before the first call on each connection, and no
            bytes when the member closes one.
    """

    def __init__(
        self, name: str, connect: Callable[[], socket.socket], note_memory: Callable[[bytes], None]
    ) -> None:
        self._name = name
        self._connect = connect
        self._note_memory = note_memory
        self._slots = asyncio.Semaphore(CONNECTIONS_MAX)
        self._idle: list[_Connection] = []
        self._timeouts = Timeouts()

    async def call(self, body: bytes, seconds: float) -> ForwardResponse:
        """Send a request once, and return the response.

        Raises:
            NoMemberError: no member listens.
            ForwardError: there is no response; definite if the member has not got the request.
        """
        connection, outcome = None, Outcome.DEFINITE
        try:
            with self._timeouts.after(seconds):
                async with self._slots:
                    connection = self._take_idle() or await self._open()
                    outcome = Outcome.UNKNOWN
                    code, answer = await connection.exchange(client_frames.call(body))
        except BaseException as error:
            if connection is not None:
                connection.abort()
            if not isinstance(error, OSError):
                raise
            if isinstance(error, BrokenPipeError):  # the end of the frame was never written
                outcome = Outcome.DEFINITE
            why = f"no answer within {seconds:.3g} s" if isinstance(error, TimeoutError) else _ENDED
            raise ForwardError(why, outcome=outcome) from error
        if len(self._idle) < IDLE_CONNECTIONS_MAX:
            self._idle.append(connection)
        else:
            connection.abort()
        if code == NOT_DONE:
            return ForwardResponse(503, answer, NOTHING_DONE)
        return ForwardResponse(code, answer)

    def close(self) -> None:
        """Close the idle connections. Each of the others ends with its call."""
        while self._idle:
            self._idle.pop().abort()

    def _take_idle(self) -> _Connection | None:
        while self._idle:
            if (connection := self._idle.pop()).is_open:
                return connection
        return None

    async def _open(self) -> _Connection:
        sock = self._connect()
        try:
            _, stream = await asyncio.get_running_loop().create_unix_connection(
                TransportStream, sock=sock
            )
        except BaseException:
            sock.close()
            raise
        connection = _Connection(stream)
        try:
            _, body = await connection.exchange(client_frames.greeting(self._name))
            self._note_memory(msgspec.msgpack.decode(body, type=client_frames.ClientWelcome).memory)
        except BaseException:
            connection.abort()
            raise
        connection.on_end = lambda: self._note_memory(b"")
        return connection


class _Connection:
    """The calling end of one connection; implements `StreamReceiver`.

    Attributes:
        on_end: called if the member ends the connection.
    """

    def __init__(self, stream: TransportStream) -> None:
        self.on_end: Callable[[], None] | None = None
        self._stream = stream
        self._reader = FrameReader()
        self._answer: asyncio.Future[tuple[int, bytes]] | None = None
        stream.start(self)

    @property
    def is_open(self) -> bool:
        return not self._stream.is_closing

    def exchange(self, data: bytes) -> asyncio.Future[tuple[int, bytes]]:
        self._answer = answer = asyncio.get_running_loop().create_future()
        self._stream.write(data)
        return answer

    def abort(self) -> None:
        self.on_end = None
        self._stream.abort()

    def data_received(self, data: bytes) -> None:
        if self._answer is None or self._answer.done():  # the member stops
            self._stream.abort()
        elif (read := self._reader.read(data, lambda _: True)) is not None:
            code, body, has_more = read
            answer, self._answer = self._answer, None
            answer.set_result((code, body))
            if has_more:
                self._stream.abort()

    def closed(self, error: Exception | None) -> None:
        if self._answer is not None and not self._answer.done():
            is_unsent = isinstance(error, BrokenPipeError)
            self._answer.set_exception(BrokenPipeError() if is_unsent else ConnectionResetError())
        if self.on_end is not None:
            self.on_end()

    def pause_writing(self) -> None:
        """Do nothing: the buffer has one call at most."""

    def resume_writing(self) -> None:
        """Do nothing, as `pause_writing`."""
