"""Send calls to the leader on call streams (`http/streams/call_frames.py`), and keep these open.

A stream carries one call at a time, and is closed if its caller stops waiting. So no call waits
behind another one, and a late answer reaches nobody. No call is sent twice.

Web servers and proxies may cut a stream when they stop. A caller that cannot repeat its commands
then learns their outcome from the leader's `Receipt`.
"""

from __future__ import annotations

import asyncio
import math
import secrets
from contextlib import suppress
from functools import partial
from typing import Final

from rafthttp.http.layer import Layer
from rafthttp.http.messages import NOTHING_DONE, ForwardResponse
from rafthttp.http.outgoing.requests import IDLE_CONNECTIONS_MAX
from rafthttp.http.streams.call_frames import (
    NAME_SIZE_BYTES,
    NOT_DONE,
    OPERATIONS,
    RECEIPT,
    SETTLE_SECONDS,
    FrameReader,
    NoCallStreamError,
    Receipt,
    frame,
)
from rafthttp.http.streams.carriers import OwnStream
from rafthttp.member.forwarding.dials import Dials
from rafthttp.member.forwarding.format import APPLY
from rafthttp.raft.errors import ForwardError, HandshakeError, Outcome, TransportError
from rafthttp.raft.support.tasks import start_task
from rafthttp.raft.support.timeouts import Timeouts
from rafthttp.raft.types import Leader

FRESH_SECONDS: Final = 4.0
"""A stream that was idle for longer must answer a ping before it gets a call. A firewall may have
dropped it, or a proxy may be closing it. `DescriptorGuard` does so after 5 s, proxies later."""

PING_SECONDS_MAX: Final = 0.5
"""More than a round trip around the world. A ping that takes longer costs only a new stream."""

REQUESTS_SECONDS: Final = 10.0
"""For how long a member without call streams gets requests. It may have been upgraded by then."""

DELIVERY_SECONDS: Final = 2.0
"""How long a leader tries to deliver a receipt."""

RECEIPT_SECONDS: Final = SETTLE_SECONDS + DELIVERY_SECONDS
"""How long commands wait for a receipt after their stream was cut."""


class CallClient:
    """The call streams that one member has opened. End it with `close`.

    Args:
        layer: Opens the streams, and sends requests to a member that has no call streams.
        needs_receipts: Whether commands whose stream is cut wait for a receipt.
    """

    def __init__(self, layer: Layer, *, needs_receipts: bool) -> None:
        self._loop = asyncio.get_running_loop()
        self._timeouts = Timeouts()
        self._layer = layer
        self._needs_receipts = needs_receipts
        self._member: Leader | None = None
        """The receiver of the latest call. Only streams to it are kept, as there is one leader."""
        self._idle: list[_CallingEnd] = []
        """The one that was used last is the last."""
        self._dials: Dials[_CallingEnd] | None = None
        """The calls that wait for a stream to that member."""
        self._requests_until = -math.inf
        self._streams: dict[bytes, _CallingEnd] = {}
        """By name, those that are open or wait for a receipt."""
        self._opening: dict[asyncio.Timeout, Leader] = {}
        """Dials and pings under way. `follow` ends them: a stopping web server may never answer."""
        self._is_closed = False

    def call(
        self, member: Leader, op: str, body: bytes, timeout: float, answer_bytes_max: int
    ) -> asyncio.Future[ForwardResponse]:
        """Send a call once. The caller bounds how many are under way, and awaits or cancels each.

        The future raises `ForwardError` if there is no answer within `timeout` seconds. Its outcome
        is definite if nothing of the call was sent.
        """
        if member != self._member:
            self._member, self._requests_until = member, -math.inf
            self._close_idle()
            self._end_spare_dials()
            self._dials = Dials(partial(self._open, member), self._keep)
        now, idle = self._loop.time(), self._idle
        if idle and idle[-1].is_open and now - idle[-1].idle_since < FRESH_SECONDS:
            return self._send(idle.pop(), op, body, now + timeout, answer_bytes_max)
        return start_task(self._open_and_call(member, op, body, now + timeout, answer_bytes_max))

    def take_receipt(self, receipt: Receipt) -> None:
        """End the stream that a receipt names, and answer its call."""
        if (stream := self._streams.get(receipt.name)) is not None:
            stream.take_receipt(receipt)

    def follow(self, leader: Leader) -> None:
        """Stop dialling former leaders, and stop waiting for their receipts."""
        self._loop.call_soon(self._end_dials, leader)  # the task of a call may not have begun yet
        for stream in list(self._streams.values()):
            if stream.member.id != leader.id and not stream.is_open:
                stream.abort(f"the stream was closed, and {leader.id} leads now")

    async def send_receipt(self, member: Leader, receipt: Receipt) -> None:
        """Deliver a receipt on a new stream, so that only the proven member gets the answer in it.

        Raises:
            RaftHttpError: The member has not confirmed it.
        """
        deadline = self._loop.time() + DELIVERY_SECONDS
        stream = await self._dial(member, deadline)
        try:
            await self._exchange(stream, RECEIPT, receipt.pack(), deadline, 0)
        finally:
            stream.abort()

    def close(self) -> None:
        """Close all streams; calls under way end with an unknown outcome. Idempotent."""
        self._is_closed = True
        self._end_spare_dials()
        for stream in list(self._streams.values()):
            stream.abort("this server is shutting down")

    def _send(
        self, stream: _CallingEnd, op: str, body: bytes, deadline: float, answer_bytes_max: int
    ) -> asyncio.Future[ForwardResponse]:
        """Send a call, and keep the stream for the next one."""
        answer = self._exchange(stream, op, body, deadline, answer_bytes_max)
        answer.add_done_callback(lambda _: self._keep(stream))
        return answer

    def _exchange(
        self, stream: _CallingEnd, op: str, body: bytes, deadline: float, answer_bytes_max: int
    ) -> asyncio.Future[ForwardResponse]:
        answer: asyncio.Future[ForwardResponse] = self._loop.create_future()
        stream.needs_receipt = self._needs_receipts and op == APPLY
        stream.send(frame(OPERATIONS.index(op), body), answer, answer_bytes_max)
        self._timeouts.add(answer, deadline, stream.time_out)
        return answer

    def _keep(self, stream: _CallingEnd) -> None:
        """Keep a stream whose call has ended, unless an answer may still arrive on it."""
        is_usable = stream.member == self._member and stream.is_open and stream.answer is None
        if is_usable and self._dials is not None and self._dials.offer(stream):
            return
        if is_usable and len(self._idle) < IDLE_CONNECTIONS_MAX:
            stream.idle_since = self._loop.time()
            self._idle.append(stream)
        else:
            stream.abort()

    async def _open_and_call(
        self, member: Leader, op: str, body: bytes, deadline: float, answer_bytes_max: int
    ) -> ForwardResponse:
        if member != self._member or self._loop.time() >= self._requests_until:
            try:
                stream = await self._stream_to(member, deadline)
            except NoCallStreamError:
                if member == self._member:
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
        return await self._layer.forward(
            member.address, op, body, seconds, response_size_bytes_max=answer_bytes_max
        )

    async def _stream_to(self, member: Leader, deadline: float) -> _CallingEnd:
        opening = asyncio.timeout(None)
        self._opening[opening] = member
        try:
            async with opening:
                return await self._ping(member, deadline) or await self._take(member, deadline)
        except TimeoutError:
            raise TransportError(f"{member.id} is no longer the leader") from None
        finally:
            del self._opening[opening]

    async def _take(self, member: Leader, deadline: float) -> _CallingEnd:
        """Return a new stream, or one whose call ends before that is open."""
        # Later than a dial's own timeout, whose error says more, and earlier than the caller's.
        with suppress(TimeoutError):
            async with asyncio.timeout(0.95 * (deadline - self._loop.time())):
                while member == self._member and self._dials is not None:
                    if (stream := await self._dials.take(deadline)).is_open:
                        return stream
                    stream.abort()
                return await self._open(member, deadline)
        raise TransportError(f"{member.address} accepted no stream in time")

    def _end_spare_dials(self) -> None:
        if self._dials is not None:
            self._dials.end_spare()

    def _end_dials(self, leader: Leader) -> None:
        for opening, member in self._opening.items():
            if member.id != leader.id and not opening.expired():
                opening.reschedule(self._loop.time())

    async def _ping(self, member: Leader, deadline: float) -> _CallingEnd | None:
        """Return a kept stream that has just answered, or None."""
        if member != self._member or not self._idle:
            return None
        if await self._is_alive(stream := self._idle.pop(), deadline):
            return stream
        self._close_idle()  # they have been idle for even longer
        return None

    async def _is_alive(self, stream: _CallingEnd, deadline: float) -> bool:
        """Ping a stream that was idle, and leave time for another one."""
        now = self._loop.time()
        seconds = min(PING_SECONDS_MAX, (deadline - now) / 2)
        return await self._answers_ping(stream, b"", now + seconds)

    async def _answers_ping(self, stream: _CallingEnd, body: bytes, deadline: float) -> bool:
        """Send a ping, and close the stream unless the member accepts it."""
        is_alive = False
        try:
            with suppress(ForwardError):
                if stream.is_open:
                    answer = await self._exchange(stream, "ping", body, deadline, 0)
                    is_alive = answer.status == 200 and stream.is_open
        finally:
            if not is_alive:
                stream.abort()
        return is_alive

    async def _open(self, member: Leader, deadline: float) -> _CallingEnd:
        # Ends before the caller's own timeout, which could not report that nothing was sent.
        deadline -= 0.1 * (deadline - self._loop.time())
        stream = await self._dial(member, deadline)
        # The name is not in the handshake, because one dial may make several handshakes.
        if self._needs_receipts and not await self._answers_ping(stream, stream.name, deadline):
            raise TransportError(f"{member.address} takes no calls on the new stream")
        return stream

    async def _dial(self, member: Leader, deadline: float) -> _CallingEnd:
        while True:
            seconds = deadline - self._loop.time()
            dialled = await self._layer.dial_calls(member.address, seconds, member.id)
            stream = _CallingEnd(dialled, member, self._streams)
            dialled.start(stream)
            if not self._layer.spares.was_spare(dialled) or await self._is_alive(stream, deadline):
                break
        if self._is_closed or not stream.is_open:
            stream.abort()
            raise TransportError(f"the new stream to {member.address} was closed")
        return stream

    def _close_idle(self) -> None:
        while self._idle:
            self._idle.pop().abort()


class _CallingEnd:
    """The calling end of one stream; implements `StreamReceiver`.

    It is in `streams` until it is aborted.

    Attributes:
        needs_receipt: Whether the latest call waits for a receipt if the stream is cut.
        answer: Of the call that was sent and is not answered yet, even if it was cancelled.
    """

    def __init__(
        self, stream: OwnStream, member: Leader, streams: dict[bytes, _CallingEnd]
    ) -> None:
        self.member = member
        self.answer: asyncio.Future[ForwardResponse] | None = None
        self.idle_since = 0.0
        self.name = secrets.token_bytes(NAME_SIZE_BYTES)
        self.needs_receipt = False
        self._calls = 0
        self._stream = stream
        self._streams = streams
        streams[self.name] = self
        self._reader = FrameReader()
        self._answer_bytes_max = 0

    @property
    def is_open(self) -> bool:
        return not self._stream.is_closing

    def send(self, call: bytes, answer: asyncio.Future[ForwardResponse], bytes_max: int) -> None:
        assert self.answer is None, "a stream carries one call at a time"
        self.answer, self._answer_bytes_max = answer, bytes_max
        self._calls += 1
        self._stream.write(call)

    def time_out(self, _: object) -> None:
        self.abort("the timeout has passed")

    def abort(self, reason: str = "the stream was closed") -> None:
        self._stream.abort()
        self._streams.pop(self.name, None)
        answer, self.answer = self.answer, None
        if answer is not None and not answer.done():
            text = f"no answer from {self.member.address}: {reason}"
            answer.set_exception(ForwardError(text, outcome=Outcome.UNKNOWN))

    def take_receipt(self, receipt: Receipt) -> None:
        if receipt.calls == self._calls - 1:
            self._answer_with(NOT_DONE, b"the stream was closed before the call arrived")
        elif receipt.calls == self._calls and self._admit(len(receipt.body)):
            self._answer_with(receipt.code, receipt.body)
        self.abort()

    def data_received(self, data: bytes) -> None:
        if self.answer is None:  # the member stops
            self.abort()
        elif (read := self._reader.read(data, self._admit)) is not None:
            code, body, has_more = read
            self._answer_with(code, body)
            if has_more:
                self.abort()

    def _answer_with(self, code: int, body: bytes) -> None:
        answer, self.answer = self.answer, None
        if answer is None or answer.done():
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
        reason = "the stream was closed" if error is None else f"the stream broke: {error}"
        if self.answer is not None and self.needs_receipt:
            timer = self.answer.get_loop().call_later(RECEIPT_SECONDS, self.abort, reason)
            self.answer.add_done_callback(lambda _: timer.cancel())
        else:
            self.abort(reason)

    def pause_writing(self) -> None:
        """Do nothing: the buffer has one call at most."""

    def resume_writing(self) -> None:
        """Do nothing, as `pause_writing`."""
