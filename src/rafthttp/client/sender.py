"""`Sender`: sends the requests of a client to one member after the other, until one answers.

A command keeps its number in the client's session whichever member gets it, so it is applied once.
"""

from __future__ import annotations

import asyncio
import os
import random
import re
import socket
from typing import TYPE_CHECKING, Any, Final, NoReturn

import msgspec

from rafthttp.client.invocation import Invocation
from rafthttp.client.order import LOCAL, NoMemberError, Order
from rafthttp.client.settings import ClientSettings
from rafthttp.client.starvation import Starvation
from rafthttp.http.headers import Headers
from rafthttp.http.messages import OUTCOME_HEADER
from rafthttp.http.outgoing.connection import ClientResponse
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
    Renew,
    RenewAll,
    Wait,
)
from rafthttp.raft.errors import (
    ConfigError,
    EntryTooLargeError,
    ForwardError,
    Outcome,
    OverloadedError,
    PeerUnreachableError,
    RaftError,
    RequestReusedError,
    SessionExpiredError,
    ShutdownError,
    TimedOutError,
    VersionError,
)
from rafthttp.raft.support.supervisor import Supervisor
from rafthttp.raft.types import ServerAddress
from rafthttp.state.sessions.client import ClientSession

if TYPE_CHECKING:
    from rafthttp.client.own_host import OwnHost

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


class _Failures:
    """The failed attempts of one request.

    Attributes:
        refusal: of a member whose release does not fit; another member may run a newer one.
        has_found: whether a member of this round may exist: not every connection was refused.
        found_at: the last time that this was so.
    """

    def __init__(
        self, request: ClientRequest | Invocation, now: float, *, may_be_unknown: bool
    ) -> None:
        self._is_command = isinstance(request, Invocation) and not request.is_query
        self._final = (*_FINAL, UnknownRequestError) if may_be_unknown else _FINAL
        self.outcome = Outcome.DEFINITE
        self.reasons: dict[ServerAddress, str] = {}
        self.texts = self.reasons.values()
        self.refusal: VersionError | None = None
        self.has_found = False
        self.found_at = now

    def note(self, address: ServerAddress, error: RaftError, now: float, deadline: float) -> None:
        """Note an attempt, and raise its error if no other member can do better."""
        if self._is_command and error.outcome is Outcome.UNKNOWN:
            self.outcome = Outcome.UNKNOWN
        if isinstance(error, self._final):
            _raise_final(error, self.outcome)
        if isinstance(error, VersionError):
            self.refusal = error
        if not isinstance(error, NoMemberError):
            self.has_found, self.found_at = True, now
        if address not in self.reasons or now < deadline:  # else it was cut short
            self.reasons[address] = str(error) if address in str(error) else f"{address}: {error}"

    def raise_error(self) -> NoReturn:
        """End a request for which no attempt is left."""
        if self.refusal is not None:
            _raise_final(self.refusal, self.outcome)
        is_definite = self.outcome is Outcome.DEFINITE
        effect = "nothing was done" if is_definite else "it may still be applied"
        text = f"no member carried the request out in time, and {effect}"
        raise TimedOutError("; ".join([text, *self.texts]), outcome=self.outcome)


class Sender:
    """The connections and the session of one process. All methods run on one event loop.

    Attributes:
        timeout: seconds for one call.
        tasks: owns the background tasks of the client.
        own_host: None for a client without a node.

    Raises:
        ConfigError: a setting is missing or malformed.
    """

    def __init__(self, settings: ClientSettings) -> None:
        self.timeout = settings.timeout
        self._settings = settings
        addresses, self._tls = settings.find_members()
        host = re.sub(r"[^A-Za-z0-9.-]", "-", socket.gethostname())[:64]
        name = f"client-{os.getpid()}@{host}"
        self.tasks = Supervisor(name)
        self.own_host: OwnHost | None = None
        self._starvation: Starvation | None = None
        self._http: MemberClient | None = None
        if settings.node is None:
            self._open_http()
        else:  # it needs a key only to ask another host
            from rafthttp.client import own_host

            self.own_host = own_host.OwnHost(settings.node, name)
            self._starvation = Starvation(
                settings.node, self.own_host, addresses, self._request, self.tasks
            )
        self._order = Order(addresses, self.own_host)
        self._has_others = len(addresses) > 1
        self._watch: asyncio.Task[None] | None = None
        self._session: ClientSession | None = None
        self._opening = asyncio.Lock()

    def _open_http(self) -> MemberClient:
        settings = self._settings
        self._key_file = settings.find_key_file()
        self._lines = read_lines(self._key_file.path)
        self._identity = Identity(self.tasks.owner, self._key_file.keys(self._lines))
        dial = settings.dial or (dial_tcp() if self._tls is None else dial_tls(self._tls))
        self._http = MemberClient(settings.path, dial, settings.headers, identity=self._identity)
        return self._http

    def start(self) -> None:
        """Begin to use changed keys and certificates."""

        def change(lines: tuple[str, ...]) -> None:
            self._identity.secrets = self._key_file.keys(lines)
            self._lines = lines

        if self._http is None:
            return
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
            if self.own_host is not None:
                self.own_host.close()
            if self._http is not None:
                await self._http.close()

    @property
    def _states_lost(self) -> int:
        return 0 if self.own_host is None else self.own_host.states_lost

    async def send_in_session(self, call: Invocation) -> Any:
        """Send a command under the next number of the session; otherwise the same as `send`."""
        loop = asyncio.get_running_loop()
        deadline = loop.time() + self.timeout
        while True:
            async with self._opening:  # calls before this one have earlier deadlines
                if self._session is None or self._session.is_full:
                    self._session = ClientSession(await self.send(Open(), deadline - loop.time()))
                session, states_lost = self._session, self._states_lost
            number = session.begin()
            try:
                call.request_id = number
                return await self.send(call, deadline - loop.time())
            except SessionExpiredError as error:
                if self._session is session:
                    self._session = None
                # What an earlier attempt did to a state in memory has ended with that state.
                if error.outcome is Outcome.UNKNOWN and states_lost == self._states_lost:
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
        if self.own_host is not None and not self._has_others and isinstance(request, Invocation):
            limit = SECONDS_MAX  # a repetition would only make the same member work again
        failures = _Failures(request, loop.time(), may_be_unknown=may_be_unknown)
        members = self._order.round()
        # No worker waits for a renewal.
        starvation = None if isinstance(request, Renew | RenewAll) else self._starvation
        while (left := deadline - loop.time()) > (_ATTEMPT_SECONDS_MIN if failures.reasons else 0):
            if starvation is not None and (refusal := starvation.refusal()) is not None:
                _raise_final(refusal, failures.outcome)
            if (address := next(members, None)) is None:
                if failures.refusal is not None:
                    break
                if self.own_host is None or failures.has_found:
                    limit = min(2 * limit, max(limit, left / 2), SECONDS_MAX)
                elif self.own_host.is_in_vain(loop.time() - failures.found_at):
                    _raise_final(ShutdownError("; ".join(failures.texts)), failures.outcome)
                await asyncio.sleep(_PAUSE_SECONDS * random.uniform(0.5, 1.5))  # noqa: S311 - jitter
                members, failures.has_found = self._order.round(), False
                continue
            try:
                answer = await self._attempt(address, request, min(limit, left))
            except RaftError as error:
                failures.note(address, error, loop.time(), deadline)
                if starvation is not None:
                    starvation.suspect()
                if address == LOCAL and not isinstance(error, NoMemberError | VersionError):
                    self._avoid_local()
            else:
                self._order.prefer(address)
                return answer
        return failures.raise_error()

    def _avoid_local(self) -> None:
        """Ask this host's member last, until it reaches a leader again."""
        if self._has_others:
            self._order.avoids_local = True
            if self._watch is None or self._watch.done():
                self._watch = self.tasks.start("waits for this host's member", self._watch_local())

    async def _watch_local(self) -> None:
        try:
            while self._order.avoids_local:
                try:
                    await self._request(LOCAL, Wait([], 0), _ATTEMPT_SECONDS)  # only reads
                except NoMemberError:  # finding that out costs a call no time
                    return
                except RaftError:
                    if self._starvation is not None:
                        self._starvation.suspect()
                    await asyncio.sleep(_PAUSE_SECONDS)
                else:
                    return
        finally:
            self._order.avoids_local = False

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
        body = msgspec.msgpack.encode((_MEMBER_SHARE * seconds, request))
        seconds += request.wait if isinstance(request, Acquire | Wait) else 0
        if self.own_host is not None and address == LOCAL:
            local = await self.own_host.call(body, seconds)
            response = ClientResponse(local.status, Headers(local.headers), local.body)
        else:
            response = await self._put(address, body, seconds)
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

    async def _put(self, address: ServerAddress, body: bytes, seconds: float) -> ClientResponse:
        if (http := self._http) is None:
            try:
                http = self._open_http()
            except ConfigError as error:
                raise NoMemberError(f"cannot ask it: {error}", outcome=Outcome.DEFINITE) from error
            self.start()
        try:
            return await http.call(
                address,
                "PUT",
                f"op={CALL}",
                body,
                seconds,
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
            kind = NoMemberError if _was_refused(error) else ForwardError
            raise kind(text, outcome=outcome) from error


def _was_refused(error: BaseException | None) -> bool:
    """Return whether nothing listens at the port."""
    while error is not None and not isinstance(error, ConnectionRefusedError):
        error = error.__cause__
    return error is not None


def _raise_final(error: RaftError, outcome: Outcome) -> NoReturn:
    """Raise the error of one attempt with the outcome of all attempts."""
    if outcome is Outcome.DEFINITE or error.outcome is outcome:
        raise error
    text = f"another attempt may have been applied: {error}"
    raise type(error)(text, outcome=outcome) from error
