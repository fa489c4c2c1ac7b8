"""The member's side of a `Client`: checks its requests, and carries them out.

A client never supplies a log entry. The member writes the entry itself, and only for a method of
the application, or for a request of a feature.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any, Final

import msgspec

from rafthttp.features.feature import Features
from rafthttp.features.requests import PlainRequest, Use, split_index
from rafthttp.http.incoming.handler import ForwardRequest, ForwardResponse
from rafthttp.member.forwarding.format import ANSWER_SIZE_BYTES_MAX, encode_answers
from rafthttp.member.operations import client_format as messages
from rafthttp.member.parts import NodeOfParts
from rafthttp.raft.errors import (
    CommandError,
    ConfigError,
    RaftError,
    TimedOutError,
    VersionError,
    describe_error,
)
from rafthttp.state.calls import Calls
from rafthttp.state.encoding.callers import Caller, caller_id
from rafthttp.state.encoding.methods import Method
from rafthttp.state.format1.methods import old_method
from rafthttp.state.replica.fsm import TypedFSM
from rafthttp.state.sessions.envelope import Hashed, Payload

_ANSWER_SIZE_BYTES_MAX: Final = ANSWER_SIZE_BYTES_MAX - 7
"""`encode_answers` puts 7 bytes in front of an answer."""

_CALLERS_MAX: Final = 256
"""Descriptions of clients' classes that a member keeps. A client sends its own again if needed."""


class ClientEndpoint:
    """Answers the requests of clients.

    Args:
        node: the node.
        fsm: its copy of the state.
        calls: replicates its commands.
        features: answer their own requests.
        has_usable_copy: returns whether a stale query may run now. If not, the query waits as a
            linearizable one does. It raises `RaftError` if another member should be asked.
    """

    def __init__(
        self,
        node: NodeOfParts,
        fsm: TypedFSM[Any],
        calls: Calls,
        features: Features,
        has_usable_copy: Callable[[], bool],
    ) -> None:
        self._loop = asyncio.get_running_loop()
        self._node = node
        self._fsm = fsm
        self._calls = calls
        self._features = features.by_request
        self._has_usable_copy = has_usable_copy
        self._decode = messages.request_decoder(features.by_request)
        self._callers: dict[bytes, Caller] = {}

    def answer(self, request: ForwardRequest) -> Awaitable[ForwardResponse]:
        """Answer one request. If it need not wait, the result is a future that is done."""
        try:
            seconds, asked = self._decode(request.body)
            if isinstance(asked, Use):
                return self._use(asked, seconds, request.client or "a client")
        except (msgspec.MsgspecError, ValueError, RecursionError) as error:
            return self._done(ForwardResponse(400, f"the request cannot be read: {error}".encode()))
        if isinstance(asked, messages.Invoke) and asked.is_stale:
            if asked.request_id is not None:
                return self._done(ForwardResponse(400, b"only a query can be stale"))
            try:
                if self._has_usable_copy() and self._fsm.cluster.schemas:
                    return self._done(_response(self._query_now(asked)))
            except (RaftError, CommandError) as error:
                return self._done(_response(error))
        return self._answer(asked, seconds, request.client or "a client")

    def _use(self, asked: Use, seconds: float, client: str) -> Awaitable[ForwardResponse]:
        feature, operation = self._features[type(asked)], asked.decoder.decode(asked.operation)
        if asked.request_id is None and not operation.is_query:
            raise ValueError(f"a change of {asked.subject} needs a number in a session")
        try:
            is_stale = asked.is_stale and self._has_usable_copy()
            is_stale = is_stale and (asked.after or 0) <= self._fsm.history.index
            if is_stale and (answer := feature.answer_stale(operation)):
                return self._done(_response(answer))
        except RaftError as error:
            return self._done(_response(error))
        args = feature.answer, operation, seconds, asked.request_id, client
        return _awaited(_without_index, *args) if asked.after is None else _awaited(*args)

    def _done(self, response: ForwardResponse) -> asyncio.Future[ForwardResponse]:
        future: asyncio.Future[ForwardResponse] = self._loop.create_future()
        future.set_result(response)
        return future

    async def _answer(
        self,
        asked: messages.Invoke | messages.Open | messages.Call | PlainRequest,
        seconds: float,
        client: str,
    ) -> ForwardResponse:
        answer: object
        try:
            if isinstance(asked, messages.Invoke):
                answer = await self._invoke(asked, seconds)
            elif isinstance(asked, messages.Open):
                answer = (await self._node.open_session(timeout=seconds)).key
            elif isinstance(asked, messages.Call):
                answer = await self._call(asked, seconds)
            else:
                answer = await self._features[type(asked)].answer(asked, seconds, None, client)
        except (RaftError, CommandError) as error:
            return _response(error)
        except ConfigError as error:  # the request id is malformed
            return ForwardResponse(400, str(error).encode())
        return _response(answer)

    def _method(self, call: messages.Call | messages.Invoke) -> Method:
        machine = self._fsm.application
        method: Method | None = machine._definition.methods.get(machine._prefix + call.name)
        if method is None or method.is_query is not (call.request_id is None):
            kind = "query" if call.request_id is None else "command"
            raise _other_release(f"{machine._definition.name} has no {kind} {call.name[:100]!r}")
        return method

    def _query_now(self, call: messages.Invoke) -> bytes | None:
        if (caller := self._caller(call)) is None:
            return None
        method, given = self._read(caller, call)
        answer = self._fsm.run_query(method, _checked(method, given))
        return _sendable(method, caller.answer(method, method.table, answer))

    async def _invoke(self, call: messages.Invoke, seconds: float) -> bytes | None:
        if (caller := self._caller(call)) is None:
            return None
        method, given = self._read(caller, call)
        payload = Hashed(call.fingerprint) if call.fingerprint else None
        try:
            answer = await self._run(call, method, given, payload, seconds)
        except TimedOutError as error:
            if not call.is_stale:
                raise
            raise TimedOutError(
                "this member's copy has not caught up since its start or a restore, and until then"
                f" a stale query needs a leader, too: {error}",
                outcome=error.outcome,
                leader=error.leader,
            ) from error
        return _sendable(method, caller.answer(method, self._fsm.table_of(method), answer))

    def _read(self, caller: Caller, call: messages.Invoke) -> tuple[Method, dict[str, Any]]:
        """Return the method of a call, and the arguments that the client gave."""
        refusal = caller.refusal or caller.why_hidden(call.base, call.name)
        if refusal is not None:
            raise VersionError(refusal)
        method = self._method(call)
        try:
            return method, caller.arguments(call.arguments)
        except Exception as error:  # noqa: BLE001 - whatever damaged arguments cause
            raise _other_release(f"{method.label}: {error}") from None

    def _caller(self, call: messages.Invoke) -> Caller | None:
        if not call.description:
            return self._callers.get(call.caller)
        try:
            caller = Caller(self._fsm.application._definition, call.description)
        except Exception as error:  # noqa: BLE001 - whatever a damaged description causes
            raise _other_release(f"its class cannot be read: {describe_error(error)}") from None
        if len(self._callers) >= _CALLERS_MAX:
            del self._callers[next(iter(self._callers))]
        self._callers[caller_id(call.description)] = caller
        return caller

    async def _call(self, call: messages.Call, seconds: float) -> bytes:
        method = self._method(call)
        old = old_method(method)
        if old is None:
            raise VersionError(f"{method.label} has types that need a later release of the client")
        try:
            values = old.decode(msgspec.msgpack.encode(call.arguments))
        except Exception as error:  # noqa: BLE001 - also of the application's validators
            raise _other_release(f"{method.label}: {error}") from None
        payload = method.encode_given(call.arguments) if isinstance(call.request_id, str) else None
        given = {name: values[name] for name in call.arguments}
        answer = await self._run(call, method, given, payload, seconds)
        return _sendable(method, old.converted(self._fsm.table_of(method), answer))

    async def _run(
        self,
        call: messages.Call | messages.Invoke,
        method: Method,
        given: dict[str, Any],
        payload: Payload,
        seconds: float,
    ) -> bytes:
        """Check the arguments again, add the defaults, and run a query or write a new entry."""
        if call.request_id is None:
            values = _checked(method, given)
            if not self._fsm.cluster.schemas:
                await self._calls.wait_active(seconds)
            await self._calls.read_index(timeout=seconds)
            return self._fsm.run_query(method, values)
        function = getattr(type(self._fsm.application), call.name)
        try:
            _, entry = await self._calls.encode(function, (), given, seconds)
        except TypeError as error:
            raise _other_release(str(error)) from None
        answer: bytes = await self._calls.replicate(entry, seconds, call.request_id, payload)
        return answer


async def _awaited(call: Callable[..., Awaitable[bytes]], *args: object) -> ForwardResponse:
    try:
        return _response(await call(*args))
    except (RaftError, CommandError) as error:
        return _response(error)


async def _without_index(call: Callable[..., Awaitable[bytes]], *args: object) -> bytes:
    return split_index(await call(*args))[0]


def _checked(query: Method, given: dict[str, Any]) -> tuple[Any, ...]:
    try:
        return query.checked(given)
    except TypeError as error:
        raise _other_release(str(error)) from None


def _sendable(method: Method, answer: bytes) -> bytes:
    """Return an answer, or raise `CommandError` if no client would accept its size."""
    if len(answer) <= _ANSWER_SIZE_BYTES_MAX:
        return answer
    effect = "" if method.is_query else " was applied, but it"
    raise CommandError(
        f"{method.label}{effect} has an answer of {len(answer)} bytes, and at most"
        f" {_ANSWER_SIZE_BYTES_MAX} can be sent to a client. Return the data in parts"
    )


def _response(answer: object) -> ForwardResponse:
    return ForwardResponse(200, encode_answers([answer]))


def _other_release(text: str) -> VersionError:
    return VersionError(
        f"the member runs another release than this client, and refused the call: {text}."
        " Upgrade the members before their clients"
    )
