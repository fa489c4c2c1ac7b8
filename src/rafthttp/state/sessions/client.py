"""The client's half of sessions: numbers commands, and sends them again if no answer comes.

Knows envelopes and errors. How an envelope reaches the leader is up to the caller (`Attempt`).
"""

from __future__ import annotations

import asyncio
import os
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any, Final, Protocol, TypeAlias, TypeVar

from rafthttp.raft.errors import (
    Outcome,
    RaftError,
    SessionExpiredError,
    ShutdownError,
    TimedOutError,
)
from rafthttp.raft.support.tasks import start_task
from rafthttp.state.sessions.envelope import (
    ID_SIZE_BYTES,
    Payload,
    SessionRequest,
    numbered,
    once,
    opening,
)

_SPAN_MAX: Final = 40_000
"""How many numbers there may be from the oldest request without an answer to the newest request.
Beyond that, new requests go to a new session: while one request hangs, the replicas must remember
all later ones. They accept at least 43,000 in one session (`table.SESSION_SIZE_BYTES_MAX`)."""

_T = TypeVar("_T")

Attempt: TypeAlias = Callable[[bytes, float], Awaitable[Any]]
"""Sends one command to the leader, once, within a timeout in seconds."""


class Retry(Protocol):
    """Repeats a call until it succeeds; see `rafthttp.node.forwarding.retries.Retries`."""

    def run(
        self,
        attempt: Callable[[float], Awaitable[_T]],
        timeout: float,
        *,
        repeatable: bool = False,
        applies_once: bool = False,
    ) -> Awaitable[_T]:
        """Return the result of the first attempt that has one."""
        ...

    def repeat(
        self,
        attempt: Callable[[float], Awaitable[_T]],
        error: RaftError,
        began: float,
        timeout: float,
        *,
        applies_once: bool = False,
    ) -> Awaitable[_T]:
        """Go on after a first attempt that raised `error`."""
        ...


class ClientSession:
    """An open session, which gives each request its own number. A repetition keeps the number.

    Args:
        key: the 16 bytes under which the session was opened.

    Attributes:
        lowest: all requests with lower numbers have ended.
    """

    def __init__(self, key: bytes) -> None:
        self.key = key
        self.lowest = 1
        self._next = 1
        self._ended: set[int] = set()

    @property
    def span(self) -> int:
        """How many numbers there are from the oldest request under way to the next request."""
        return self._next - self.lowest

    @property
    def is_full(self) -> bool:
        """Whether the next request should use another session, because this one may refuse it."""
        return self.span >= _SPAN_MAX

    def begin(self) -> SessionRequest:
        """Return the next request. Call `end` with it, whether it succeeds or not."""
        sequence = self._next
        self._next += 1
        return SessionRequest(self.key, sequence, self.lowest)

    def end(self, request: SessionRequest) -> None:
        """Mark a request as answered or given up. It must not be sent again."""
        if request.sequence == self.lowest:
            self.lowest += 1
        else:
            self._ended.add(request.sequence)
        while self.lowest in self._ended:
            self._ended.remove(self.lowest)
            self.lowest += 1


class OnceClient:
    """Sends commands in envelopes, and repeats them if no answer comes.

    Args:
        attempt: sends an envelope once; see `Attempt`.
        retry: repeats an attempt; see `Retry`.
        timeout: seconds to open a session, for all attempts together.
    """

    def __init__(self, attempt: Attempt, retry: Retry, timeout: float) -> None:
        self._loop = asyncio.get_running_loop()
        self._attempt = attempt
        self._retry = retry
        self._timeout = timeout
        self._session: ClientSession | None = None
        self._opening: asyncio.Task[ClientSession] | None = None
        self._refusal = ""
        """Why a server has refused the latest attempt to open a session, if it runs no commands."""

    def apply(
        self,
        command: bytes,
        timeout: float,
        request_id: str | bytes | SessionRequest | None,
        payload: Payload,
    ) -> Awaitable[Any]:
        """Send a command until it is answered, and return the state machine's answer.

        Args:
            command: the command.
            timeout: seconds for all attempts together.
            request_id: of a request that the application's own client may repeat, or None.
            payload: what that client sent. A repetition with another payload is refused.

        Raises:
            SessionExpiredError: the replicas have forgotten the session.
            RequestReusedError: the same `request_id` came with another payload.
            RaftError: the outcome is unknown only if an attempt may have been applied and none was
                answered.
        """
        if request_id is None:
            return self._apply_numbered(command, timeout)
        if isinstance(request_id, SessionRequest):
            return self._send(numbered(request_id, payload, command), timeout)
        return self._send(once(request_id, payload, command), timeout)

    async def open(self, timeout: float) -> ClientSession:
        """Open a session.

        Raises:
            RaftError: always definite, as no command was sent.
        """

        async def attempt(remaining: float) -> ClientSession:
            # Each attempt has a new key, because an earlier one may have been opened or not.
            key = os.urandom(ID_SIZE_BYTES)
            try:
                await self._attempt(opening(key), remaining)
            except RaftError as error:
                self._refusal = str(error) if isinstance(error, ShutdownError) else ""
                raise
            self._refusal = ""
            return ClientSession(key)

        return await self._retry.run(attempt, timeout, repeatable=True)

    async def close(self) -> None:
        """Wait for a session that is being opened. It ends once the server is shut down."""
        if self._opening is not None:
            await asyncio.wait({self._opening})

    async def _apply_numbered(self, command: bytes, timeout: float) -> Any:
        began, remaining = self._loop.time(), timeout
        while True:
            session = self._session
            if session is None or session.is_full:
                session = await self._opened(began + timeout)
                remaining = began + timeout - self._loop.time()
                if remaining <= 0:
                    text = f"the command was not sent within {timeout:.3g} s"
                    raise TimedOutError(text, outcome=Outcome.DEFINITE)
            request = session.begin()
            envelope = numbered(request, None, command)
            try:
                try:  # as `_send`, which would cost every command another coroutine
                    return await self._attempt(envelope, remaining)
                except RaftError as error:
                    again = partial(self._attempt, envelope)
                    return await self._retry.repeat(again, error, began, timeout, applies_once=True)
            except SessionExpiredError as error:
                if self._session is session:
                    self._session = None
                remaining = began + timeout - self._loop.time()
                if error.outcome is Outcome.UNKNOWN or remaining <= 0:
                    raise
            finally:
                session.end(request)

    def _send(self, envelope: bytes, timeout: float) -> Awaitable[Any]:
        return self._retry.run(partial(self._attempt, envelope), timeout, applies_once=True)

    async def _opened(self, deadline: float) -> ClientSession:
        """Wait for a new session, which all waiting calls share."""
        while True:
            if self._opening is None:
                self._opening = start_task(self._open_for_all())
                # Marks its error as seen, in case no call is waiting.
                self._opening.add_done_callback(lambda task: task.cancelled() or task.exception())
            opening = self._opening
            try:
                async with asyncio.timeout_at(deadline):
                    await asyncio.wait({opening})  # `shield` would log a later error (Python 3.14)
                return opening.result()
            except TimedOutError:
                if asyncio.get_running_loop().time() >= deadline:
                    raise
            except TimeoutError:
                cause = self._refusal or (
                    "no leader answered in time. Check that a majority of the members is running,"
                    " and try again"
                )
                text = f"the command was not sent: {cause}"
                raise TimedOutError(text, outcome=Outcome.DEFINITE) from None

    async def _open_for_all(self) -> ClientSession:
        try:
            self._session = session = await self.open(self._timeout)
        finally:
            self._opening = None
        return session
