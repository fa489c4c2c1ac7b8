"""`LinkCalls`: an ASGI worker's requests on one connection, from their call to their answer.

A request is queued, then sent, then answered, and then perhaps held until the copy has caught up.
Only a command or a call that is sent and not answered has an unknown outcome.
"""

from __future__ import annotations

import asyncio
from collections import deque
from dataclasses import dataclass
from functools import partial
from typing import Any, Final

from rafthttp.host.protocol.link_format import Answer, Channel, ToMember, ToWorker
from rafthttp.raft.config import Config
from rafthttp.raft.errors import (
    ForwardError,
    Outcome,
    OverloadedError,
    RaftError,
    TimedOutError,
)
from rafthttp.raft.support.timeouts import Timeouts
from rafthttp.raft.types import Index

_GRACE_SECONDS: Final = 0.1
"""The member ends a request at its timeout, and knows the cause and the outcome. The worker waits
this much longer for that answer."""


@dataclass(slots=True, eq=False)
class _Request:
    """A request. Reads of one event-loop iteration share one, so it may have several callers."""

    number: int
    is_read: bool
    size_bytes: int
    futures: list[asyncio.Future[Any]]
    answer: Answer | None = None


class LinkCalls:
    """Sends requests, and completes their futures.

    Args:
        channel: the connection.
        config: has the limits of requests that have not ended.
    """

    def __init__(self, channel: Channel[ToWorker], config: Config) -> None:
        self._channel = channel
        self._count_max, self._size_bytes_max = config.pending_applies_max, config.pending_bytes_max
        self._loop = asyncio.get_running_loop()
        self._timeouts = Timeouts()
        self._number = 0
        self._sent_number = 0
        """The requests up to this one were written to the connection."""
        self._size_bytes = 0
        self._unanswered: dict[int, _Request] = {}
        self._held: deque[tuple[Answer, _Request]] = deque()
        self._queued = ToMember()
        self._queued_reads: dict[float, _Request] = {}
        """By their timeout. A read must not join a request that was sent before it began."""
        self._is_flush_due = False

    def apply(self, envelope: bytes, timeout: float) -> asyncio.Future[Any]:
        """Send a command, and return the future of its result."""
        request = self._add(len(envelope), is_read=False)
        self._queued.applies.append((request.number, timeout, envelope))
        return self._begin(request, timeout)

    def read_index(self, timeout: float) -> asyncio.Future[Index]:
        """Ask for a read index. The future is done once the copy has it."""
        request = self._queued_reads.get(timeout)
        if request is None:
            request = self._queued_reads[timeout] = self._add(0, is_read=True)
            self._queued.reads.append((request.number, timeout))
        return self._begin(request, timeout)

    def call(self, name: str, body: bytes, timeout: float) -> asyncio.Future[bytes]:
        """Send a call for `answer_call`, and return the future of its result."""
        request = self._add(len(body), is_read=False)
        self._queued.calls.append((request.number, timeout, name, body))
        return self._begin(request, timeout)

    def answered(self, answers: list[Answer]) -> None:
        """Take the member's answers. Call `release` afterwards."""
        for answer in answers:
            request = self._forget(answer.number)
            if request is None:  # it has timed out
                continue
            request.answer = answer
            if answer.epoch:
                self._held.append((answer, request))
            else:
                _complete(request, answer)

    def release(self, epoch: int, index: Index) -> None:
        """Let the callers go on whose answers wait for the copy, which is now at this position."""
        held = self._held
        while held and (held[0][0].epoch, held[0][0].index) <= (epoch, index):
            answer, request = held.popleft()
            if request.is_read and answer.epoch != epoch:  # it may be an uncommitted backup
                _fail(request, ForwardError, "a snapshot has replaced the state", Outcome.DEFINITE)
            else:
                _complete(request, answer)

    def give_up_copy(self, kind: type[RaftError], text: str) -> None:
        """Wait no longer for the copy: commands get their results, and reads fail."""
        while self._held:
            answer, request = self._held.popleft()
            if request.is_read:
                _fail(request, kind, text, Outcome.DEFINITE)
            else:
                _complete(request, answer)

    def give_up_reads(self, kind: type[RaftError], text: str) -> bool:
        """Fail the reads that wait for the copy. Return whether commands still wait for it."""
        for _, request in self._held:
            if request.is_read:
                _fail(request, kind, text, Outcome.DEFINITE)
        return any(request.futures for _, request in self._held)

    def give_up_member(self, kind: type[RaftError], text: str) -> None:
        """Fail the requests that have no answer. The connection must be closed."""
        for request in self._unanswered.values():
            _fail(request, kind, text, self._outcome(request))
        self._unanswered.clear()

    def _add(self, size_bytes: int, *, is_read: bool) -> _Request:
        count = len(self._unanswered) + len(self._held)
        # Requests that have timed out stay in the buffer while the member does not read.
        used = max(self._size_bytes, self._channel.transport.get_write_buffer_size())
        if count >= self._count_max or (used and used + size_bytes > self._size_bytes_max):
            raise OverloadedError(
                f"{count} requests of this worker with {used} bytes wait for its member, and"
                " nothing was done. Try again later, or raise pending_applies_max and"
                " pending_bytes_max"
            )
        self._number = number = self._number + 1
        self._size_bytes += size_bytes
        request = self._unanswered[number] = _Request(number, is_read, size_bytes, [])
        return request

    def _begin(self, request: _Request, timeout: float) -> asyncio.Future[Any]:
        loop = self._loop
        future = loop.create_future()
        request.futures.append(future)
        if not self._is_flush_due:
            if len(self._unanswered) == 1:  # a lone request does not wait for others to join it
                self._flush()
            else:
                self._is_flush_due = True
                loop.call_soon(self._flush)
        deadline = loop.time() + timeout + _GRACE_SECONDS
        self._timeouts.add(future, deadline, partial(self._expire, request))
        return future

    def _flush(self) -> None:
        queued, self._queued = self._queued, ToMember()
        self._queued_reads.clear()
        self._is_flush_due = False
        if self._channel.send(queued):
            self._sent_number = self._number

    def _forget(self, number: int) -> _Request | None:
        request = self._unanswered.pop(number, None)
        if request is not None:
            self._size_bytes -= request.size_bytes
        return request

    def _outcome(self, request: _Request) -> Outcome:
        is_harmless = request.is_read or request.number > self._sent_number
        return Outcome.DEFINITE if is_harmless else Outcome.UNKNOWN

    def _expire(self, request: _Request, _: asyncio.Future[Any]) -> None:
        if request.answer is None:
            self._forget(request.number)
            text = "the member process of this host did not answer within the timeout"
            _fail(
                request,
                TimedOutError,
                text,
                Outcome.DEFINITE if request.is_read else Outcome.UNKNOWN,
            )
        elif request.is_read:
            text = "this worker's copy of the state did not catch up within the timeout"
            _fail(request, TimedOutError, text, Outcome.DEFINITE)
        else:  # a result is worth more to its caller than a copy that is up to date
            _complete(request, request.answer)


def _complete(request: _Request, answer: Answer) -> None:
    for future in request.futures:
        if future.done():
            continue
        if answer.failure is None:
            future.set_result(answer.result)
        else:
            future.set_exception(answer.failure.error())
            future.exception()  # its caller may be cancelled in this event-loop iteration
    request.futures.clear()


def _fail(request: _Request, kind: type[RaftError], text: str, outcome: Outcome) -> None:
    for future in request.futures:
        if not future.done():
            future.set_exception(kind(text, outcome=outcome))
            future.exception()  # as above
    request.futures.clear()
