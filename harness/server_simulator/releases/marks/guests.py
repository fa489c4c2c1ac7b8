"""`Guests`: book and pay through nodes and through clients of any release, and check each answer.

| name | rule |
|---|---|
| results | A result has the values of its request, in the shape of its caller's program. |
| effects | A call with a result, or without an available one, was applied. A refused one was not. |
| keys | Only an applied call uses up its key. |
| false alarm | A call or its result is refused only if no converter can serve its caller. |
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Callable, Collection
from dataclasses import dataclass, field
from functools import lru_cache, partial
from typing import Any, Final, NamedTuple

from harness.invariants import InvariantError
from harness.server_simulator.releases.marks.application import shop_class
from harness.server_simulator.releases.marks.bookings import booking_class_of
from harness.server_simulator.releases.marks.hosts import MarkedHost, MarkedHosts
from harness.server_simulator.releases.marks.model import Request, parts_of
from harness.server_simulator.releases.marks.programs import RESHAPING, Program
from harness.server_simulator.releases.marks.reminders import Reminders
from rafthttp import Node, Outcome, RaftError
from rafthttp.client.invocation import Invocation
from rafthttp.client.sender import Sender
from rafthttp.client.settings import ClientSettings
from rafthttp.http.outgoing.dial import dial_tcp
from rafthttp.raft.errors import RequestReusedError, ResultUnavailableError, VersionError

_CONCERNED_BY: Final = {"booking": RESHAPING, "payment": frozenset({"unit"})}
_CLIENT_SECONDS: Final = 4.0
"""A client's call can outlast an election and another trial."""
_KEY_CHANCE: Final = 0.6
_REPEAT_CHANCE: Final = 0.3
_REMINDER_CHANCE: Final = 0.2


class _Caller(NamedTuple):
    """A `node` or a `client`. `send` takes a key or None, a command, and its arguments."""

    kind: str
    program: Program
    shop: Any
    send: Callable[..., Awaitable[Any]]

    def shape_under(self, version: int) -> frozenset[str]:
        """Return the shape of its values. Without a converter, it follows the active version."""
        program = self.program
        version = max(version, program.oldest)
        is_move_pending = program.marks("move") and not program.has("move", version)
        return program.shape() - {"move"} if is_move_pending else program.shape()


@dataclass
class _Call:
    """A request with all its attempts.

    Attributes:
        open_attempts: how many have begun, and were not definitely refused.
        spellings: the arguments of the attempts, as text.
    """

    request: Request
    key: str | None
    open_attempts: int = 0
    spellings: set[str] = field(default_factory=set)


class _Attempt(NamedTuple):
    """An attempt, and the cluster at its beginning.

    Attributes:
        version: the active one.
        term: the highest of any server.
        members: the programs of the servers.
        starts: how many processes had started.
    """

    call: _Call
    caller: _Caller
    version: int
    term: int
    members: list[Program]
    starts: int


class Guests:
    """The callers in all processes. Any of them may repeat a call that has a key."""

    def __init__(self, shops: MarkedHosts, reminders: Reminders) -> None:
        self._shops = shops
        self._reminders = reminders
        self._rng = shops.rng
        self._ledger = shops.ledger
        self._repeatable: list[_Call] = []

    async def use_node(self, host: MarkedHost, node: Node) -> None:
        """Call and enqueue through a process's own node, for ever."""
        caller = _Caller("node", host.release, host.shop, partial(_send_by_node, node))
        while True:
            if self._rng.random() < _REMINDER_CHANCE:
                request = self._next_request("reminder")
                _, booking = _spell_call(caller, request, self._ledger.version)
                await self._reminders.enqueue(node, request, booking)
            await self._call(caller)

    async def use_client(self, host: MarkedHost) -> None:
        """Call as clients of a process's release and of all earlier ones, for ever."""
        members = self._rng.sample(host.members, len(host.members))
        settings = ClientSettings(
            members, None, None, "/raft", None, _CLIENT_SECONDS, dial=dial_tcp()
        )
        send = partial(_send_by_client, Sender(settings))
        programs = [host.release, *map(host.release.earlier, range(1, host.release.version))]
        while True:
            program = self._rng.choice(programs)
            await self._call(_Caller("client", program, _client_class(program), send))

    def _next_request(self, kind: str) -> Request:
        number = self._shops.next_number()
        cents = self._rng.choice((100, 1250, self._rng.randint(1, 9999)))
        room = self._rng.choice(("", f"room {number}"))
        request = Request(number, kind, f"Ann Lee{number}", cents, room=room)
        self._ledger.requests[number] = request
        return request

    def _next_call(self) -> _Call:
        rng = self._rng
        if self._repeatable and rng.random() < _REPEAT_CHANCE:
            refused = [call for call in self._repeatable if not call.open_attempts]
            return rng.choice(refused if refused and rng.random() < 0.5 else self._repeatable)
        request = self._next_request(rng.choice(("booking", "booking", "payment")))
        if rng.random() >= _KEY_CHANCE:
            return _Call(request, None)
        call = _Call(request, f"key {request.number}")
        self._repeatable.append(call)
        return call

    def _term(self) -> int:
        return max((host.raft.current_term for host in self._shops.all if host.raft), default=0)

    async def _call(self, caller: _Caller) -> None:
        shops = self._shops
        ledger = self._ledger
        call = self._next_call()
        members = [host.running_release for host in shops.all]
        attempt = _Attempt(call, caller, ledger.version, self._term(), members, len(shops.started))
        function, *arguments = _spell_call(caller, call.request, ledger.version)
        was_refused = bool(call.spellings) and not call.open_attempts
        ledger.on_sent(call.request.number)
        call.open_attempts += 1
        call.spellings.add(repr(arguments))
        began = shops.loop.now
        try:
            result = await caller.send(call.key, function, *arguments)
        except ResultUnavailableError as error:
            self._acknowledge(call.request)
            self._check_unavailable(attempt, error)
        except RaftError as error:
            ledger.check_error(error, began)
            self._check_error(attempt, error)
        else:
            self._acknowledge(call.request)
            self._check_result(attempt, result)
            self._count_result(attempt)
            shops.seen["refused key used again"] += was_refused
        await asyncio.sleep(self._rng.uniform(0.05, 0.6))

    def _acknowledge(self, request: Request) -> None:
        call = self._ledger.call_of(request.number)
        self._ledger.on_acknowledged(call, call.count)

    def _check_result(self, attempt: _Attempt, result: Any) -> None:
        request = attempt.call.request
        shape = attempt.caller.shape_under(self._ledger.version_of(request.number))
        expected = parts_of(request.spell(shape))
        if request.kind == "booking":
            is_right = parts_of(dict(result)) == expected
        else:
            is_right = repr(result) == expected["fee"]
        if not is_right:
            raise InvariantError(f"results: {_describe(attempt)} has got {result!r}")

    def _count_result(self, attempt: _Attempt) -> None:
        seen = self._shops.seen
        request = attempt.call.request
        caller = attempt.caller
        applied_under = self._ledger.version_of(request.number)

        def changes(earlier: int, later: int) -> frozenset[str]:
            return _CONCERNED_BY[request.kind] & self._ledger.program.between(earlier, later)

        if changes(attempt.version, applied_under):
            seen[f"{caller.kind} calls through an activation"] += 1
            seen["call outlasts a leader and an activation"] += self._term() > attempt.term
        seen["result repeated after an activation"] += bool(changes(applied_under, attempt.version))
        seen["old client served"] += bool(changes(caller.program.version, applied_under))
        seen[f"new {caller.kind} served early"] += bool(
            changes(self._ledger.version, caller.program.version)
        )

    def _check_error(self, attempt: _Attempt, error: RaftError) -> None:
        call = attempt.call
        number = call.request.number
        self._shops.seen[f"{call.request.kind}: {type(error).__name__}"] += 1
        if isinstance(error, RequestReusedError):
            if not self._ledger.version_of(number) or len(call.spellings) == 1:
                raise InvariantError(f"keys: {_describe(attempt)}: {error}")
        elif isinstance(error, VersionError) and not self._may_be_refused(attempt):
            raise InvariantError(f"false alarm: {_describe(attempt)}: {error}")
        if error.outcome is Outcome.DEFINITE:
            call.open_attempts -= 1
            if not call.open_attempts:
                self._ledger.on_refused(self._ledger.call_of(number))

    def _may_be_refused(self, attempt: _Attempt) -> bool:
        shape = attempt.caller.shape_under(attempt.version)
        behind = self._ledger.program.shape(self._ledger.version) - shape
        if not attempt.call.request.room:
            behind -= {"move"}
        return self._lacks_converter(attempt, behind)

    def _check_unavailable(self, attempt: _Attempt, error: ResultUnavailableError) -> None:
        ledger = self._ledger
        self._shops.seen["result unavailable"] += 1
        applied_under = ledger.version_of(attempt.call.request.number)
        oldest = min(applied_under, attempt.caller.program.version)
        changes = ledger.program.between(oldest, ledger.version)
        lacks_back = attempt.caller.program.version < ledger.program.oldest and any(
            not ledger.program.has_back(change)
            for change in _CONCERNED_BY[attempt.call.request.kind] & changes
        )
        if not lacks_back and not self._lacks_converter(attempt, changes):
            raise InvariantError(f"false alarm: {_describe(attempt)}: {error}")

    def _lacks_converter(self, attempt: _Attempt, changes: Collection[str]) -> bool:
        """Return whether an attempt may have met a program that cannot bridge some changes."""
        caller = attempt.caller
        members = [caller.program]
        if caller.kind == "client":
            members = attempt.members + self._shops.started[attempt.starts :]
        needed = _CONCERNED_BY[attempt.call.request.kind].intersection(changes)
        return "move" in needed or any(
            member.version < max(caller.program.version, self._ledger.version)
            or member.clean_version > attempt.version  # it refuses a restored backup
            or not all(map(member.marks, needed))
            for member in members
        )


def _describe(attempt: _Attempt) -> str:
    caller = attempt.caller
    return f"{attempt.call} by a {caller.kind} of {caller.program} under version {attempt.version}"


def _spell_call(caller: _Caller, request: Request, version: int) -> tuple[Any, ...]:
    """Return the command of a request, followed by its arguments."""
    values = request.spell(caller.shape_under(version))
    if request.kind == "payment":
        return caller.shop.pay, request.number, values["fee"]
    return caller.shop.book, booking_class_of(caller.shop)(**values)


@lru_cache(maxsize=16)  # more programs than a run has
def _client_class(program: Program) -> Any:
    return shop_class(program, "client", lambda *_: None)


async def _send_by_node(node: Node, key: str | None, function: Any, *arguments: Any) -> Any:
    if key is None:
        return await node.call(function, *arguments)
    return await node.call_once(key, function, *arguments)


async def _send_by_client(sender: Sender, key: str | None, function: Any, *arguments: Any) -> Any:
    """Do what `Client` does, without its thread."""
    call = Invocation(function, arguments, {}, key)
    return call.result(await sender.send_call(call, time.monotonic() + _CLIENT_SECONDS))
