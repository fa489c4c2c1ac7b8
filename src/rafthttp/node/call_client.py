"""Send calls to the leader on call streams (`http/call_frames.py`), and keep these open.

A stream carries one call at a time, and is closed if its caller stops waiting. So no call waits
behind another one, and a late answer reaches nobody. No call is sent twice.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Final, Protocol

from rafthttp.http.call_frames import (
    NOT_DONE,
    OPERATIONS,
    FrameReader,
    NoCallStreamError,
    frame,
)
from rafthttp.http.carriers import OwnStream
from rafthttp.http.client import IDLE_CONNECTIONS_MAX
from rafthttp.http.messages import NOTHING_DONE, ForwardResponse
from rafthttp.raft.errors import ForwardError, HandshakeError, Outcome, TransportError
from rafthttp.raft.runtime.timeouts import Timeouts
from rafthttp.raft.types import ServerAddress

FRESH_SECONDS: Final = 4.0
"""A stream that was idle for longer must answer a ping before it gets a call. A firewall may have
dropped it, or a proxy may be closing it. `DescriptorGuard` does so after 5 s, proxies later."""

PING_SECONDS_MAX: Final = 0.5
"""More than a round trip around the world. A ping that takes longer costs only a new stream."""

REQUESTS_SECONDS: Final = 10.0
"""For how long a member without call streams gets requests. It may have been upgraded by then."""


class _SendRequest(Protocol):
    """`Layer.forward`."""

    async def __call__(
        self,
        address: ServerAddress,
        op: str,
        body: bytes,
        timeout: float,
        *,
        response_size_bytes_max: int,
    ) -> ForwardResponse: ...


class CallClient:
    """The call streams that one member has opened. End it with `close`.

    Args:
        dial: Opens a call stream within so many seconds.
        send_request: Sends a call as an HTTP request, to a member that has no call streams.
    """

    def __init__(
        self,
        dial: Callable[[ServerAddress, float], Awaitable[OwnStream]],
        send_request: _SendRequest,
    ) -> None:
        self._loop = asyncio.get_running_loop()
        self._timeouts = Timeouts()
        self._dial = dial
        self._send_request = send_request
        self._address: ServerAddress | None = None
        """Of the latest call. Only streams to this member are kept, as there is one leader."""
        self._idle: list[_CallStream] = []
        """The one that was used last is the last."""
        self._requests_until = -math.inf
        self._streams: dict[_CallStream, None] = {}
        self._is_closed = False

    def call(
        self, address: ServerAddress, op: str, body: bytes, timeout: float, answer_bytes_max: int
    ) -> asyncio.Future[ForwardResponse]:
        """Send a call once. The caller bounds how many are under way, and awaits or cancels each.

        The future raises `ForwardError` if there is no answer within `timeout` seconds. Its outcome
        is definite if nothing of the call was sent.
        """
        if address != self._address:
            self._address, self._requests_until = address, -math.inf
            self._close_idle()
        now, idle = self._loop.time(), self._idle
        if idle and idle[-1].is_open and now - idle[-1].idle_since < FRESH_SECONDS:
            return self._send(idle.pop(), op, body, now + timeout, answer_bytes_max)
        return self._loop.create_task(
            self._open_and_call(address, op, body, now + timeout, answer_bytes_max)
        )

    def close(self) -> None:
        """Close all streams; calls under way end with an unknown outcome. Idempotent."""
        self._is_closed = True
        for stream in list(self._streams):
            stream.abort("this server is shutting down")

    def _send(
        self, stream: _CallStream, op: str, body: bytes, deadline: float, answer_bytes_max: int
    ) -> asyncio.Future[ForwardResponse]:
        answer: asyncio.Future[ForwardResponse] = self._loop.create_future()
        stream.send(frame(OPERATIONS.index(op), body), answer, answer_bytes_max)
        self._timeouts.add(answer, deadline, stream.time_out)
        if op != "ping":  # its sender needs the stream for a call
            answer.add_done_callback(lambda _: self._keep(stream))
        return answer

    def _keep(self, stream: _CallStream) -> None:
        """Keep a stream whose call has ended, unless an answer may still arrive on it."""
        is_wanted = stream.address == self._address and len(self._idle) < IDLE_CONNECTIONS_MAX
        if is_wanted and stream.is_open and stream.answer is None:
            stream.idle_since = self._loop.time()
            self._idle.append(stream)
        else:
            stream.abort()

    async def _open_and_call(
        self, address: ServerAddress, op: str, body: bytes, deadline: float, answer_bytes_max: int
    ) -> ForwardResponse:
        if address != self._address or self._loop.time() >= self._requests_until:
            try:
                stream = await self._ping(address, deadline) or await self._open(address, deadline)
            except NoCallStreamError:
                if address == self._address:
                    self._requests_until = self._loop.time() + REQUESTS_SECONDS
            except TransportError as error:
                # Some web servers turn every refusal of a WebSocket into a 403. Only the response
                # to a request shows whether the member forbids the call, or was just busy.
                cause = error.__cause__
                if not (isinstance(cause, HandshakeError) and cause.status in (401, 403)):
                    text = f"could not forward {op}: {error}"
                    raise ForwardError(text, outcome=Outcome.DEFINITE) from error
            else:
                return await self._send(stream, op, body, deadline, answer_bytes_max)
        seconds = max(deadline - self._loop.time(), 0.001)
        return await self._send_request(
            address, op, body, seconds, response_size_bytes_max=answer_bytes_max
        )

    async def _ping(self, address: ServerAddress, deadline: float) -> _CallStream | None:
        """Return a kept stream that has just answered, or None."""
        if address != self._address or not self._idle:
            return None
        stream, now, is_alive = self._idle.pop(), self._loop.time(), False
        try:
            with suppress(ForwardError):
                if stream.is_open:
                    until = now + min(PING_SECONDS_MAX, (deadline - now) / 2)
                    answer = await self._send(stream, "ping", b"", until, 0)
                    is_alive = answer.status == 200 and stream.is_open
        finally:
            if not is_alive:
                stream.abort()
                self._close_idle()  # they have been idle for even longer
        return stream if is_alive else None

    async def _open(self, address: ServerAddress, deadline: float) -> _CallStream:
        # Ends before the caller's own timeout, which could not report that nothing was sent.
        dialled = await self._dial(address, 0.9 * (deadline - self._loop.time()))
        stream = _CallStream(dialled, address, self._streams.pop)
        self._streams[stream] = None
        dialled.start(stream)
        if self._is_closed or not stream.is_open:
            stream.abort()
            raise TransportError(f"the new stream to {address} was closed")
        return stream

    def _close_idle(self) -> None:
        while self._idle:
            self._idle.pop().abort()


class _CallStream:
    """The calling end of one stream; implements `StreamReceiver`.

    Attributes:
        answer: Of the call that was sent and is not answered yet, even if it was cancelled.
    """

    def __init__(
        self, stream: OwnStream, address: ServerAddress, on_closed: Callable[[_CallStream], None]
    ) -> None:
        self.address = address
        self.answer: asyncio.Future[ForwardResponse] | None = None
        self.idle_since = 0.0
        self._stream = stream
        self._on_closed = on_closed
        self._reader = FrameReader()
        self._answer_bytes_max = 0

    @property
    def is_open(self) -> bool:
        return not self._stream.is_closing

    def send(self, call: bytes, answer: asyncio.Future[ForwardResponse], bytes_max: int) -> None:
        assert self.answer is None, "a stream carries one call at a time"
        self.answer, self._answer_bytes_max = answer, bytes_max
        self._stream.write(call)

    def time_out(self, _: object) -> None:
        self.abort("the timeout has passed")

    def abort(self, reason: str = "the stream was closed") -> None:
        self._stream.abort()
        answer, self.answer = self.answer, None
        if answer is not None and not answer.done():
            text = f"no answer from {self.address}: {reason}"
            answer.set_exception(ForwardError(text, outcome=Outcome.UNKNOWN))

    def data_received(self, data: bytes) -> None:
        answer = self.answer
        if answer is None:  # the member stops
            self.abort()
        elif (read := self._reader.read(data, self._admit)) is not None:
            code, body, has_more = read
            self.answer = None
            if has_more:
                self.abort()
            if answer.done():
                return
            if code == NOT_DONE:
                answer.set_result(ForwardResponse(503, body, NOTHING_DONE))
            else:
                answer.set_result(ForwardResponse(code, body))

    def _admit(self, size_bytes: int) -> bool:
        if size_bytes > self._answer_bytes_max:
            self.abort(f"it sends more than {self._answer_bytes_max} bytes")
        return self.answer is not None

    def closed(self, error: Exception | None) -> None:
        self.abort("the stream was closed" if error is None else f"the stream broke: {error}")
        self._on_closed(self)

    def pause_writing(self) -> None:
        """Do nothing: the buffer has one call at most."""

    def resume_writing(self) -> None:
        """Do nothing, as `pause_writing`."""
