"""The member's side of a `Client`: checks its requests, and carries them out.

A client never supplies a log entry. The member writes the entry itself, and only for a method of
the application, or to take, renew or release a lock.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress
from typing import Any, Final, Protocol

import msgspec
from msgspec.structs import asdict

from rafthttp.http.handler import ForwardHandler, ForwardRequest, ForwardResponse
from rafthttp.node import client_messages as messages
from rafthttp.node.forward_messages import encode_answers
from rafthttp.raft.errors import CommandError, ConfigError, RaftError, VersionError
from rafthttp.state.calls import Calls
from rafthttp.state.cluster import ClusterState
from rafthttp.state.cluster_client import ClusterClient
from rafthttp.state.sessions.client import ClientSession
from rafthttp.state.sessions.envelope import SessionRequest
from rafthttp.state.typed_fsm import TypedFSM

_WAITING_MAX: Final = 512
"""With more requests than this, no further one waits for a lock: renewals must find room. It is
half of what a `Handler` accepts from clients."""


class CalledNode(Protocol):
    """What clients need of a `Node`."""

    async def open_session(self, *, timeout: float) -> ClientSession:
        """Open a session."""
        ...

    async def read_index(self, *, timeout: float) -> int:
        """Wait until local reads are linearizable."""
        ...

    async def apply(
        self,
        data: bytes,
        *,
        timeout: float,
        request_id: str | SessionRequest,
        request_payload: bytes | None,
    ) -> Any:
        """Replicate one command."""
        ...


class ClientEndpoint:
    """Answers the requests of clients, and passes all other requests to `answer_other`."""

    def __init__(
        self, node: CalledNode, fsm: TypedFSM[Any], calls: Calls, answer_other: ForwardHandler
    ) -> None:
        self._node = node
        self._fsm = fsm
        self._calls = calls
        self._cluster = ClusterClient(fsm, calls)
        self._answer_other = answer_other
        self._requests = 0

    async def __call__(self, request: ForwardRequest) -> ForwardResponse:
        """Answer one request."""
        if request.op != messages.CALL:
            return await self._answer_other(request)
        try:
            seconds, asked = messages.decode_request(request.body)
        except (msgspec.MsgspecError, ValueError, RecursionError) as error:
            return ForwardResponse(400, f"the request cannot be read: {error}".encode())
        self._requests += 1
        try:
            answer = await self._answer(asked, seconds, request.client or "a client")
        except (RaftError, CommandError) as error:
            answer = error
        except ConfigError as error:  # the request id is malformed
            return ForwardResponse(400, str(error).encode())
        finally:
            self._requests -= 1
        return ForwardResponse(200, encode_answers([answer]))

    async def _answer(self, asked: messages.ClientRequest, seconds: float, client: str) -> object:
        match asked:
            case messages.Open():
                return (await self._node.open_session(timeout=seconds)).key
            case messages.Call():
                return await self._call(asked, seconds)
            case messages.Acquire():
                return await self._acquire(asked, seconds, client)
            case messages.Renew(fence):
                return bool(await self._cluster.call_within(seconds, ClusterState.renew, [fence]))
            case messages.Release(name, request):
                call = self._cluster.call_within
                with suppress(VersionError):  # until all members know the command
                    return await call(seconds, ClusterState.withdraw, name, request)
                return await call(seconds, ClusterState.release, name, request)

    async def _call(self, call: messages.Call, seconds: float) -> object:
        fsm, request_id = self._fsm, call.request_id
        machine = fsm.application
        method = machine._definition.methods.get(machine._prefix + call.name)
        if method is None or method.is_query is not (request_id is None):
            kind = "query" if request_id is None else "command"
            raise _other_release(f"{machine._definition.name} has no {kind} {call.name[:100]!r}")
        if not fsm.cluster.schemas:
            await self._calls.wait_active(seconds)
        try:
            # Encoded anew: a decoder skips unknown fields, which another release may read, and
            # adds missing ones, whose defaults may differ from member to member.
            checked = method.decode(method.encode((), call.arguments)[len(method.head) :])
            _, entry = fsm.encode(getattr(machine.__class__, call.name), (), asdict(checked))
        except TypeError as error:
            raise _other_release(str(error)) from None
        if request_id is None:
            await self._node.read_index(timeout=seconds)
            return fsm.answer_query(entry)
        payload = method.encode_given((), call.arguments) if isinstance(request_id, str) else None
        return await self._node.apply(
            entry, timeout=seconds, request_id=request_id, request_payload=payload
        )

    async def _acquire(
        self, asked: messages.Acquire, seconds: float, client: str
    ) -> tuple[int, str | None]:
        cluster, name = self._cluster, asked.name
        fence, is_held = await cluster.call_within(
            seconds, ClusterState.acquire, name, client, asked.request, asked.ttl
        )
        if not is_held and self._requests <= _WAITING_MAX:
            with suppress(TimeoutError):
                async with asyncio.timeout(asked.wait):
                    is_held = await cluster.wait_until(lambda state: state.is_held(name, fence))
        if is_held:
            return fence, None
        queue = cluster.state.queues.get(name)  # this copy may be behind
        return fence, cluster.state.claims[queue[0]].owner if queue else "another process"


def _other_release(text: str) -> VersionError:
    return VersionError(
        f"the member runs another release than this client, and refused the call: {text}."
        " Upgrade the members before their clients"
    )
