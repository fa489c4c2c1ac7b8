"""`Sender`: sends the requests of a client to one member after the other, until one answers.

A command keeps its number in the client's session whichever member gets it, so it is applied once.
"""

from __future__ import annotations

import asyncio
import os
import random
import re
import socket
import time
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Any, Final

from rafthttp.client.attempts import (
    REFUSALS,
    FailedAttempt,
    Failures,
    ProxyLimitError,
    UnknownRequestError,
    answer_in,
    body_of,
    raise_final,
    refusal_of,
)
from rafthttp.client.connection import BODY_SIZE_BYTES_MAX, Connection, Frame
from rafthttp.client.invocation import Sendable
from rafthttp.client.order import LOCAL, NoMemberError, Order
from rafthttp.client.pool import Pool
from rafthttp.client.session import SharedSession
from rafthttp.client.settings import ClientSettings
from rafthttp.client.starvation import Starvation
from rafthttp.client.streams import Streams
from rafthttp.features.probes import CONFIRMED_READ, LOCAL_READ
from rafthttp.features.requests import PlainRequest
from rafthttp.http.messages import OUTCOME_HEADER
from rafthttp.http.outgoing.dial import dial_tcp, dial_tls
from rafthttp.http.outgoing.requests import MemberClient
from rafthttp.http.security.identity import Identity
from rafthttp.http.security.secret_files import follow, read_lines
from rafthttp.node.guesses.runners import note_real_member
from rafthttp.node.operations.client_format import CALL, SECONDS_MAX, ClientRequest, Open
from rafthttp.raft.errors import (
    ANOTHER_SECRET,
    ConfigError,
    ForwardError,
    Outcome,
    PeerUnreachableError,
    RaftError,
    SessionExpiredError,
    ShutdownError,
    VersionError,
)
from rafthttp.raft.storage.system import IS_WINDOWS
from rafthttp.raft.support.supervisor import Supervisor
from rafthttp.raft.types import ServerAddress
from rafthttp.state.sessions.envelope import SessionRequest

if TYPE_CHECKING:
    from rafthttp.client.own_host import OwnHost

_ATTEMPT_SECONDS: Final = 2.0
"""After this time without an answer the next member is tried; an election takes less. The time
doubles whenever all members were tried, so that a slow request gets through."""

_ATTEMPT_SECONDS_MIN: Final = 0.05
"""With less time left there is no further attempt, which could only make the outcome unknown."""

_REQUEST_SIZE_BYTES_MAX: Final = 1_000_000
"""A larger call waits for a stream. Proxies limit the body of a request, nginx to 1 MiB, and a
member cuts off a request that is far too large, which leaves its outcome unknown."""

_RETURN_SECONDS: Final = 1.0
"""Between two requests that find out whether the member at this host's address is back."""

_PAUSE_SECONDS: Final = 0.1
"""The average pause after all members were tried: about as long as a fast failover takes."""


class Sender:
    """The connections and the session of one process.

    Its methods run on the client's event loop. Callers on other threads use only `route`,
    `states_lost` and the attributes, of which `tasks` belongs to the loop.

    Attributes:
        timeout: seconds for one call.
        first_attempt_seconds: the part of it for the first attempt of a command or query.
        session: numbers the commands.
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
        self._streams: Streams | None = None
        self._pools = {address: Pool(self.tasks) for address in (LOCAL, *addresses)}
        if settings.node is None:
            self._open_http()
        else:  # it needs a key only to ask another host
            from rafthttp.client import own_host

            self.own_host = own_host.OwnHost(settings.node, name, self._pools[LOCAL])
            self._starvation = Starvation(
                settings.node, self.own_host, addresses, self._request, self.tasks
            )
        self._order = Order(addresses, self.own_host)
        self._stale_order = (
            self._order if self.own_host is None else Order(addresses, self.own_host)
        )
        """A member that is cut off still answers the stale queries of its host."""
        self._has_others = len(addresses) > 1
        self.first_attempt_seconds = min(_ATTEMPT_SECONDS, self.timeout / 2)
        if self.own_host is not None and not self._has_others:
            # A repetition would only make the same member work again.
            self.first_attempt_seconds = min(self.timeout, SECONDS_MAX)
        self._watches: dict[tuple[Order, ServerAddress], asyncio.Task[None]] = {}
        self.session = SharedSession()
        self._opening = asyncio.Lock()

    def _open_http(self) -> MemberClient:
        settings = self._settings
        self._key_file = settings.find_key_file()
        self._lines = read_lines(self._key_file.path)
        self._identity = Identity(self.tasks.owner, self._key_file.keys(self._lines))
        dial = settings.dial or (dial_tcp() if self._tls is None else dial_tls(self._tls))
        self._http = MemberClient(settings.path, dial, settings.headers, identity=self._identity)
        if settings.dial is None and not IS_WINDOWS:  # its transport may be more than a socket
            self._streams = Streams(self._http, self.tasks)
        return self._http

    def start(self) -> None:
        """Begin to use changed keys and certificates."""

        def change(lines: tuple[str, ...]) -> None:
            self._identity.secrets = self._key_file.keys(lines)
            self._lines = lines
            for pool in self._pools.values():
                pool.renew()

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
            for pool in self._pools.values():
                pool.close()
            if self.own_host is not None:
                self.own_host.close()
            if self._http is not None:
                await self._http.close()

    @property
    def states_lost(self) -> int:
        """How often a member of this host has ended that had its state only in memory."""
        return 0 if self.own_host is None else self.own_host.states_lost

    def route(self, call: Sendable) -> tuple[ServerAddress, Pool, Connection] | None:
        """Take an idle stream to the member that gets a call first. Any thread may call this."""
        if self.own_host is not None and self.own_host.runs_here:
            return None
        order, starvation = self._rules_for(call)
        if starvation is not None and starvation.is_refusing:
            return None
        address = order.first()
        if address is None or (connection := (pool := self._pools[address]).take()) is None:
            return None
        return address, pool, connection

    async def send_call(
        self, call: Sendable, deadline: float, failed: FailedAttempt | None = None
    ) -> Any:
        """Send a command or query until a monotonic deadline; otherwise the same as `send`.

        A command without a request id gets the next number of the session.
        """
        if not call.needs_number:
            return await self._send_invocation(call, deadline, failed)
        number = None
        while True:
            try:
                if call.request_id is None:
                    async with self._opening:  # calls before this one have earlier deadlines
                        while (number := self.session.begin_for(call)) is None:
                            self.session.open(await self.send(Open(), deadline - time.monotonic()))
                states_lost = self.states_lost if failed is None else failed.states_lost
                return await self._send_invocation(call, deadline, failed)
            except SessionExpiredError as error:
                if isinstance(call.request_id, SessionRequest):
                    self.session.forget(call.request_id)
                # What an earlier attempt did to a state in memory has ended with that state.
                if error.outcome is Outcome.UNKNOWN and states_lost == self.states_lost:
                    raise
                call.request_id = failed = None
            finally:
                self.session.end(number)
                number = None

    async def send(
        self,
        request: ClientRequest,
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
        return await self._repeat(
            lambda address, limit: self._request(address, request, limit),
            seconds,
            min(_ATTEMPT_SECONDS, attempt_seconds_max, self.timeout / 2),
            Failures(asyncio.get_running_loop().time(), may_be_unknown=may_be_unknown),
            self._order,
            None if request.is_background else self._starvation,
        )

    async def _send_invocation(
        self, call: Sendable, deadline: float, failed: FailedAttempt | None
    ) -> Any:
        return await self._repeat(
            partial(self._invoke, call),
            deadline - time.monotonic(),
            self.first_attempt_seconds,
            Failures(asyncio.get_running_loop().time(), is_command=not call.is_query),
            *self._rules_for(call),
            failed,
        )

    def _rules_for(self, call: Sendable) -> tuple[Order, Starvation | None]:
        """Return the order of the members, and what may refuse the call."""
        if call.is_stale:
            return self._stale_order, None  # it waits for no leader
        return self._order, self._starvation

    async def _repeat(
        self,
        attempt: Callable[[ServerAddress, float], Awaitable[Any]],
        seconds: float,
        limit: float,
        failures: Failures,
        order: Order,
        starvation: Starvation | None,
        failed: FailedAttempt | None = None,
    ) -> Any:
        """Make attempts for `seconds`, at first each for `limit`, and return the first answer."""
        loop = asyncio.get_running_loop()
        deadline = loop.time() + seconds
        members = order.round(after=None if failed is None else failed.address)

        def note(address: ServerAddress, error: RaftError) -> None:
            if _is_caused_by(error, OSError):
                self._close_idle(address)
            failures.note(address, error, loop.time(), deadline)
            if starvation is not None:
                starvation.suspect()
            self._avoid_own(order, address, error)

        if failed is not None:
            note(failed.address, failed.error)
        while (left := deadline - loop.time()) > (_ATTEMPT_SECONDS_MIN if failures.reasons else 0):
            refusal = None if starvation is None else starvation.refusal(failures.outcome)
            if refusal is not None:
                raise_final(refusal, failures.outcome)
            if (address := next(members, None)) is None:
                if failures.refusal is not None:
                    break
                if self.own_host is None or failures.has_found:
                    limit = min(2 * limit, max(limit, left / 2), SECONDS_MAX)
                elif self.own_host.is_in_vain(loop.time() - failures.found_at):
                    raise_final(ShutdownError("; ".join(failures.texts)), failures.outcome)
                await asyncio.sleep(_PAUSE_SECONDS * random.uniform(0.5, 1.5))  # noqa: S311 - jitter
                members, failures.has_found = order.round(), False
                continue
            try:
                answer = await attempt(address, min(limit, left))
            except RaftError as error:
                note(address, error)
            else:
                order.prefer(address)
                if self.own_host is None or self.own_host.is_real:
                    note_real_member()
                return answer
        return failures.raise_error()

    def _close_idle(self, address: ServerAddress) -> None:
        """Let the next attempt connect anew: a NAT or firewall drops all connections at once."""
        if self._http is not None and address != LOCAL:
            self._http.close_idle(address)
            self._pools[address].close_idle()

    def _avoid_own(self, order: Order, address: ServerAddress, error: RaftError) -> None:
        """If this host's member has failed, ask it last until it could answer again."""
        if self.own_host is None or not self._has_others or isinstance(error, VersionError):
            return
        if address == LOCAL and not isinstance(error, NoMemberError):
            order.avoids_local = True
            watch = partial(self._watch_local, order)
        elif address == self.own_host.address and order is self._stale_order:
            watch = partial(self._watch_address, order, address)
        else:
            return
        if (known := self._watches.get((order, address))) is None or known.done():
            task = self.tasks.start("waits for this host's member", watch())
            self._watches[order, address] = task

    async def _watch_address(self, order: Order, address: ServerAddress) -> None:
        """Return to this host's member, which has no local socket, once it answers."""
        while True:
            await asyncio.sleep(_RETURN_SECONDS)
            with suppress(RaftError):
                with suppress(UnknownRequestError):
                    await self._request(address, LOCAL_READ, _ATTEMPT_SECONDS)
                return order.prefer(address)

    async def _watch_local(self, order: Order) -> None:
        probe = CONFIRMED_READ if order is self._order else LOCAL_READ
        try:
            while order.avoids_local:
                try:
                    await self._request(LOCAL, probe, _ATTEMPT_SECONDS)
                except NoMemberError:  # finding that out costs a call no time
                    return
                except RaftError:
                    if self._starvation is not None:
                        self._starvation.suspect()
                    await asyncio.sleep(_PAUSE_SECONDS)
                else:
                    return
        finally:
            order.avoids_local = False

    async def _invoke(self, call: Sendable, address: ServerAddress, seconds: float) -> Any:
        loop = asyncio.get_running_loop()
        deadline = loop.time() + seconds

        def left() -> float:
            return max(deadline - loop.time(), _ATTEMPT_SECONDS_MIN)

        try:
            answer = await self._request(address, call.request(), seconds)
        except UnknownRequestError:
            return await self._request(address, call.old_request(), left())
        if not call.is_answered_by(answer):
            answer = await self._request(address, call.request(is_described=True), left())
        return answer

    async def _request(self, address: ServerAddress, request: ClientRequest, seconds: float) -> Any:
        body = body_of(request, seconds)
        seconds += getattr(request, "wait", 0)
        if self.own_host is not None and address == LOCAL:
            code, answer = await self.own_host.call(body, seconds)
        elif isinstance(request, PlainRequest):  # a knock of `Starvation` must pass the web server
            code, answer = await self._put(address, body, seconds)
        else:
            code, answer = await self._stream_or_put(address, body, seconds)
        return answer_in(address, code, answer)

    async def _stream_or_put(self, address: ServerAddress, body: bytes, seconds: float) -> Frame:
        pool, deadline = self._pools[address], time.monotonic() + seconds
        connection = pool.take()
        if connection is None and len(body) > _REQUEST_SIZE_BYTES_MAX and self._streams is not None:
            connection = await self._streams.open_now(address, pool, seconds / 2)
            seconds = deadline - time.monotonic()
        if connection is not None:
            answer = await pool.call_on_loop(connection, body, seconds)
            seconds = deadline - time.monotonic()
            if answer[0] not in REFUSALS or seconds < _ATTEMPT_SECONDS_MIN:
                return answer
        answer = await self._put(address, body, seconds)
        if answer[0] == 200 and self._streams is not None:
            self._streams.note_request(address, pool)
        return answer

    async def _put(self, address: ServerAddress, body: bytes, seconds: float) -> Frame:
        if (http := self._http) is None:
            try:
                http = self._open_http()
            except ConfigError as error:
                raise NoMemberError(f"cannot ask it: {error}", outcome=Outcome.DEFINITE) from error
            self.start()
        try:
            response = await http.call(
                address,
                "PUT",
                f"op={CALL}",
                body,
                seconds,
                response_size_bytes_max=BODY_SIZE_BYTES_MAX,
            )
        except PeerUnreachableError as error:
            text = str(error)
            if error.status == 403 and text.endswith(ANOTHER_SECRET):
                text = (
                    f"{address} does not accept the key from {self._key_file.path}: make one with"
                    " `rafthttp secret --client`, and set RAFTHTTP_CLIENT_KEY_FILE"
                )
            outcome = Outcome.DEFINITE if error.never_sent else Outcome.UNKNOWN
            if error.status == 413:
                text += ". Raise the limit for bodies in the proxy or web server at that address"
                raise ProxyLimitError(text, outcome=outcome) from error
            kind = NoMemberError if _is_caused_by(error, ConnectionRefusedError) else ForwardError
            raise kind(text, outcome=outcome) from error
        if OUTCOME_HEADER in response.headers and response.status not in (200, 400, 413):
            raise refusal_of(address, response.status, response.body)
        return response.status, response.body


def _is_caused_by(error: BaseException, kind: type[OSError]) -> bool:
    cause = error.__cause__
    while cause is not None and not isinstance(cause, kind):
        cause = cause.__cause__
    return cause is not None
