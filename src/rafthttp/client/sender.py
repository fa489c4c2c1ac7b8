"""`Sender`: sends the requests of a client to one member after the other, until one answers.

A command keeps its number in the client's session whichever member gets it, so it is applied once.
"""

from __future__ import annotations

import asyncio
import os
import random
import re
import socket
from typing import Any, Final, NoReturn

import msgspec

from rafthttp.client.invocation import Invocation
from rafthttp.client.settings import ClientSettings
from rafthttp.http.messages import OUTCOME_HEADER
from rafthttp.http.outgoing.dial import dial_tcp, dial_tls
from rafthttp.http.outgoing.foreign_answer import ANOTHER_SECRET
from rafthttp.http.outgoing.requests import MemberClient
from rafthttp.http.security.identity import Identity
from rafthttp.http.security.secret_files import follow, read_lines
from rafthttp.http.streams.handshake import printable
from rafthttp.node.forwarding.format import (
    ANSWER_SIZE_BYTES_MAX,
    ForwardFormatError,
    decode_answers,
)
from rafthttp.node.operations.client_format import (
    CALL,
    SECONDS_MAX,
    Acquire,
    ClientRequest,
    Open,
    Wait,
)
from rafthttp.raft.errors import (
    EntryTooLargeError,
    ForwardError,
    Outcome,
    OverloadedError,
    PeerUnreachableError,
    RaftError,
    RequestReusedError,
    SessionExpiredError,
    TimedOutError,
    VersionError,
)
from rafthttp.raft.support.supervisor import Supervisor
from rafthttp.raft.types import ServerAddress
from rafthttp.state.sessions.client import ClientSession

_ATTEMPT_SECONDS: Final = 2.0
"""After this time without an answer the next member is tried; an election takes less. The time
doubles whenever all members were tried, so that a slow request gets through."""

_ATTEMPT_SECONDS_MIN: Final = 0.05
"""With less time left there is no further attempt, which could only make the outcome unknown."""

_MEMBER_SHARE: Final = 0.8
"""The member gives up after this part of an attempt, so that its reason reaches the client."""

_PAUSE_SECONDS: Final = 0.1
"""The average pause after all members were tried: about as long as a fast failover takes."""

_FINAL: Final = (EntryTooLargeError, OverloadedError, RequestReusedError, SessionExpiredError)
"""Errors that another member would report, too."""


class UnknownRequestError(ForwardError):
    """A member cannot read a request, perhaps because it runs an earlier release."""


class Sender:
    """The connections and the session of one process. All methods run on one event loop.

    Attributes:
        timeout: seconds for one call.
        tasks: owns the background tasks of the client.

    Raises:
        ConfigError: a setting is missing or malformed.
    """

    def __init__(self, settings: ClientSettings) -> None:
        self.timeout = settings.timeout
        self._addresses, self._tls = settings.find_members()
        self._key_file = settings.find_key_file()
        self._lines = read_lines(self._key_file.path)
        host = re.sub(r"[^A-Za-z0-9.-]", "-", socket.gethostname())[:64]
        name = f"client-{os.getpid()}@{host}"
        self.tasks = Supervisor(name)
        self._identity = Identity(name, self._key_file.keys(self._lines))
        dial = dial_tcp() if self._tls is None else dial_tls(self._tls)
        self._http = MemberClient(settings.path, dial, settings.headers, identity=self._identity)
        self._preferred = 0
        """The position of the member that is tried first: the one that answered last."""
        self._session: ClientSession | None = None
        self._opening = asyncio.Lock()

    def start(self) -> None:
        """Begin to use changed keys and certificates."""

        def change(lines: tuple[str, ...]) -> None:
            self._identity.secrets = self._key_file.keys(lines)
            self._lines = lines

        self.tasks.keep(
            "follows the key file", lambda: follow(self._key_file.path, self._lines, change)
        )
        if self._tls is not None:
            self.tasks.keep("follows the certificate files", self._tls.follow)

    async def close(self) -> None:
        """End the background tasks, and close the connections."""
        try:
            await self.tasks.close()
        finally:
            await self._http.close()

    async def send_in_session(self, call: Invocation) -> Any:
        """Send a command under the next number of the session; otherwise the same as `send`."""
        loop = asyncio.get_running_loop()
        deadline = loop.time() + self.timeout
        while True:
            async with self._opening:  # calls before this one have earlier deadlines
                if self._session is None or self._session.is_full:
                    self._session = ClientSession(await self.send(Open(), deadline - loop.time()))
                session = self._session
            number = session.begin()
            try:
                call.request_id = number
                return await self.send(call, deadline - loop.time())
            except SessionExpiredError as error:
                if self._session is session:
                    self._session = None
                if error.outcome is Outcome.UNKNOWN:
                    raise
            finally:
                session.end(number)

    async def send(
        self,
        request: ClientRequest | Invocation,
        seconds: float,
        attempt_seconds_max: float = _ATTEMPT_SECONDS,
        *,
        may_be_unknown: bool = False,
    ) -> Any:
        """Return the first answer of a member.

        Args:
            request: what to send.
            seconds: for all attempts together.
            attempt_seconds_max: for the first attempt at each member.
            may_be_unknown: whether the caller has a way for members that do not know the request.

        Raises:
            UnknownRequestError: only with `may_be_unknown`.
            RaftError: the outcome is unknown if any attempt may have applied a command.
            CommandError: the command was applied, but its answer cannot be sent.
        """
        loop = asyncio.get_running_loop()
        deadline = loop.time() + seconds
        limit = min(_ATTEMPT_SECONDS, attempt_seconds_max, self.timeout / 2)
        is_command = isinstance(request, Invocation) and not request.is_query
        outcome = Outcome.DEFINITE
        reasons: dict[ServerAddress, str] = {}
        refusal: VersionError | None = None
        first = position = self._preferred
        while (left := deadline - loop.time()) > (_ATTEMPT_SECONDS_MIN if reasons else 0):
            address = self._addresses[position]
            try:
                answer = await self._attempt(address, request, min(limit, left))
            except RaftError as error:
                if is_command and error.outcome is Outcome.UNKNOWN:
                    outcome = Outcome.UNKNOWN
                if isinstance(error, _FINAL) or (
                    may_be_unknown and isinstance(error, UnknownRequestError)
                ):
                    _raise_final(error, outcome)
                if isinstance(error, VersionError):  # another member may run a newer release
                    refusal = error
                reason = str(error) if address in str(error) else f"{address}: {error}"
                if address not in reasons or loop.time() < deadline:  # else it was cut short
                    reasons[address] = reason
            else:
                self._preferred = position
                return answer
            self._preferred = position = (position + 1) % len(self._addresses)
            if position == first:
                if refusal is not None:
                    break
                limit = min(2 * limit, max(limit, left / 2), SECONDS_MAX)
                await asyncio.sleep(_PAUSE_SECONDS * random.uniform(0.5, 1.5))  # noqa: S311 - jitter
        if refusal is not None:
            _raise_final(refusal, outcome)
        effect = "nothing was done" if outcome is Outcome.DEFINITE else "it may still be applied"
        text = f"no member carried the request out in time, and {effect}"
        raise TimedOutError("; ".join([text, *reasons.values()]), outcome=outcome)

    async def _attempt(
        self, address: ServerAddress, request: ClientRequest | Invocation, seconds: float
    ) -> Any:
        if not isinstance(request, Invocation):
            return await self._request(address, request, seconds)
        loop = asyncio.get_running_loop()
        deadline = loop.time() + seconds

        def left() -> float:
            return max(deadline - loop.time(), _ATTEMPT_SECONDS_MIN)

        try:
            answer = await self._request(address, request.request(is_described=False), seconds)
        except UnknownRequestError:
            return await self._request(address, request.old_request(), left())
        if answer is None:
            answer = await self._request(address, request.request(is_described=True), left())
        return answer

    async def _request(self, address: ServerAddress, request: ClientRequest, seconds: float) -> Any:
        try:
            response = await self._http.call(
                address,
                "PUT",
                f"op={CALL}",
                msgspec.msgpack.encode((_MEMBER_SHARE * seconds, request)),
                seconds + (request.wait if isinstance(request, Acquire | Wait) else 0),
                response_size_bytes_max=ANSWER_SIZE_BYTES_MAX + 16,  # and the arrays around it
            )
        except PeerUnreachableError as error:
            text = str(error)
            if error.status == 403 and text.endswith(ANOTHER_SECRET):
                text = (
                    f"{address} does not accept the key from {self._key_file.path}: make one with"
                    " `rafthttp secret --client`, and set RAFTHTTP_CLIENT_KEY_FILE"
                )
            outcome = Outcome.DEFINITE if error.never_sent else Outcome.UNKNOWN
            raise ForwardError(text, outcome=outcome) from error
        if response.status != 200:
            text = f"{address} answered {response.status}: {printable(response.body)}"
            if response.status == 413:
                raise EntryTooLargeError(text)
            if response.status == 400:
                raise UnknownRequestError(text, outcome=Outcome.DEFINITE)
            is_refused = response.status in (401, 403) or OUTCOME_HEADER in response.headers
            raise ForwardError(text, outcome=Outcome.DEFINITE if is_refused else Outcome.UNKNOWN)
        try:
            (answer,) = decode_answers(response.body, 1)
        except ForwardFormatError as error:
            raise ForwardError(f"the answer of {address} cannot be read: {error}") from error
        if isinstance(answer, Exception):
            raise answer
        return answer


def _raise_final(error: RaftError, outcome: Outcome) -> NoReturn:
    """Raise the error of one attempt with the outcome of all attempts."""
    if outcome is Outcome.DEFINITE or error.outcome is outcome:
        raise error
    text = f"another attempt may have been applied: {error}"
    raise type(error)(text, outcome=outcome) from error
