"""Answer the requests for single keys, `/kv/{key}`, as an ASGI application.

This is plain ASGI because Starlette's requests, responses and middleware took half of the processor
time of such a request (docs/performance.md).
"""

from __future__ import annotations

import asyncio
import hashlib
import re
from collections.abc import Awaitable, Callable
from typing import Any, Final, NamedTuple, TypeAlias
from urllib.parse import unquote_to_bytes

from starlette.datastructures import QueryParams

from rafthttp import EntryTooLargeError, Node, OverloadedError, SessionRequest
from rafthttp.admin.access import CLIENT, App, Receive, Scope, Send, error_response, route_path
from rafthttp.kv.commands import Operation, check_key, encode_checked
from rafthttp.kv.consistency import Consistency, wait_until_readable
from rafthttp.kv.fsm import KVStateMachine
from rafthttp.kv.idempotency import HEADER, parse
from rafthttp.kv.refusals import BadRequestError, NotSupportedError, refusal

# Long enough to receive the largest entry at 2.5 Mbit/s.
_BODY_SECONDS: Final = 60

_PREFIX: Final = "/kv/"
_RAW_PREFIX: Final = _PREFIX.encode("ascii")
_BAD_ESCAPE: Final = re.compile(rb"%(?![0-9A-Fa-f]{2})")
_IDEMPOTENCY_KEY: Final = HEADER.lower().encode("ascii")
_NOT_FOR_KEYS: Final = {"Allow": "GET, HEAD, PUT, DELETE"}


class _Answer(NamedTuple):
    """A successful response."""

    status: int
    headers: list[tuple[bytes, bytes]]
    body: bytes


_DONE: Final = _Answer(204, [], b"")

_Handler: TypeAlias = Callable[[Scope, Receive, str], Awaitable[_Answer | None]]


class Keys:
    """Reads, stores and deletes single keys.

    Args:
        node: the node that runs the state machine.
        fsm: the state machine of `node`.
        timeout: seconds for one request.
    """

    def __init__(self, node: Node, fsm: KVStateMachine, timeout: float) -> None:
        self._node = node
        self._fsm = fsm
        self._timeout = timeout
        self._bodies = _Budget(node.config.pending_bytes_max)
        self._handlers: dict[str, _Handler] = {
            "GET": self._get,
            "HEAD": self._get,
            "PUT": self._put,
            "DELETE": self._delete,
        }

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Answer a request for which `is_for_key` returned True."""
        handler = self._handlers.get(scope["method"])
        if handler is None:
            text = f"keys do not support the method {scope['method']}"
            await error_response(405, text, headers=_NOT_FOR_KEYS)(scope, receive, send)
            return
        try:
            answer = await handler(scope, receive, _key_of(scope))
        except Exception as error:
            refused = refusal(error, self._node.leader)
            if refused is None:
                raise
            await refused(scope, receive, send)
            return
        if answer is None:
            leader = self._node.leader
            known = None if leader is None else leader._asdict()
            missing = error_response(404, "there is no such key", leader=known)
            await missing(scope, receive, send)
            return
        status, headers, body = answer
        await send({"type": "http.response.start", "status": status, "headers": headers})
        await send({"type": "http.response.body", "body": body})

    async def _put(self, scope: Scope, receive: Receive, key: str) -> _Answer:
        """Store the body under the key."""
        head = encode_checked(Operation.PUT, check_key(key))
        request_id = self._request_id(scope)
        body = _Body(self._node.command_size_bytes_max - len(head), self._bodies)
        try:
            await self._apply(head + await body.read(scope, receive), request_id)
        finally:
            body.release()
        return _DONE

    async def _delete(self, scope: Scope, receive: Receive, key: str) -> _Answer:
        """Delete the key. A missing key is not an error, so that the request can be repeated."""
        del receive
        command = encode_checked(Operation.DELETE, check_key(key))
        await self._apply(command, self._request_id(scope))
        return _DONE

    async def _get(self, scope: Scope, receive: Receive, key: str) -> _Answer | None:
        """Return the value with its SHA-256 as `ETag`, or None if there is no such key."""
        del receive
        check_key(key)
        await wait_until_readable(self._node, consistency_of(scope), self._timeout)
        value = self._fsm.get(key)
        if value is None:
            return None
        tag = f'"{hashlib.sha256(value).hexdigest()}"'.encode("ascii")
        headers = [
            (b"etag", tag),
            (b"cache-control", b"no-store"),
            (b"content-length", b"%d" % len(value)),
            (b"content-type", b"application/octet-stream"),
        ]
        return _Answer(200, headers, value)

    def _request_id(self, scope: Scope) -> str | SessionRequest | None:
        """Return the id by which a repeat of this request is recognised.

        A key counts together with the name of the client that chose it, so that no client can get
        or block the answers to another. (`Node.apply` hashes both.) The id of a session is random,
        and only the client that opened the session knows it.

        Raises:
            IdempotencyKeyError: the header is invalid.
            NotSupportedError: the service runs without sessions.
        """
        fields = [value for name, value in scope["headers"] if name == _IDEMPOTENCY_KEY]
        if not fields:
            return None
        request_id = parse([value.decode("latin-1") for value in fields])
        if request_id is not None and not self._node.applies_once:
            raise NotSupportedError(
                f"this service runs without sessions and does not support {HEADER}"
            )
        if isinstance(request_id, str):
            return f"{scope.get(CLIENT, '')}:{request_id}"  # names have no colon
        return request_id

    async def _apply(self, command: bytes, request_id: str | SessionRequest | None) -> None:
        payload = None if request_id is None else command
        await self._node.apply(
            command, timeout=self._timeout, request_id=request_id, request_payload=payload
        )


class KeysFirst:
    """ASGI middleware that passes requests for keys to `keys`, and all others to `app`."""

    def __init__(self, app: App, keys: Keys) -> None:
        self._app = app
        self._keys = keys

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Serve one ASGI connection."""
        await (self._keys if is_for_key(scope) else self._app)(scope, receive, send)


def is_for_key(scope: Scope) -> bool:
    """Return whether a connection is a request for a key."""
    return scope["type"] == "http" and route_path(scope).startswith(_PREFIX)


def consistency_of(scope: Scope) -> Consistency:
    """Return the consistency that a request to read asks for.

    Raises:
        BadRequestError: the consistency is unknown.
    """
    if not (query := scope["query_string"]):
        return Consistency.LINEARIZABLE
    try:
        return Consistency(QueryParams(query).get("consistency", Consistency.LINEARIZABLE))
    except ValueError:
        known = " or ".join(f"`{consistency}`" for consistency in Consistency)
        raise BadRequestError(f"consistency must be {known}") from None


def _key_of(scope: Scope) -> str:
    """Return the key. Servers decode `path` leniently, so it is taken from `raw_path`."""
    raw: bytes | None = scope.get("raw_path")
    if raw is None:
        return route_path(scope).removeprefix(_PREFIX)
    encoded = _raw_key(raw.partition(b"?")[0], str(scope.get("root_path", "")))
    if b"%" in encoded:
        if _BAD_ESCAPE.search(encoded):
            raise BadRequestError("the key has a % that is not followed by two hexadecimal digits")
        encoded = unquote_to_bytes(encoded)
    try:
        return encoded.decode()
    except UnicodeDecodeError as error:
        raise BadRequestError("the key is not valid UTF-8") from error


def _raw_key(path: bytes, root: str) -> bytes:
    """Return what follows the service's own `/kv/`.

    The prefix `root`, which may contain `/kv/` too, is still in the path with some servers.
    """
    if root:
        start = path.find(_RAW_PREFIX)
        while start >= 0:
            if unquote_to_bytes(path[:start]) == root.encode():
                return path[start + len(_RAW_PREFIX) :]
            start = path.find(_RAW_PREFIX, start + 1)
    return path.partition(_RAW_PREFIX)[2]


class _Budget:
    """The size of all request bodies in memory, and its limit."""

    def __init__(self, size_bytes_max: int) -> None:
        self.size = 0
        self.size_max = size_bytes_max


class _Body:
    """Reads a request's body within its own limit and the budget for all requests."""

    def __init__(self, size_bytes_max: int, budget: _Budget) -> None:
        self._size_max = size_bytes_max
        self._budget = budget
        self._size = 0

    async def read(self, scope: Scope, receive: Receive) -> bytes:
        """Read the whole body.

        Raises:
            EntryTooLargeError: the body is over its own limit.
            OverloadedError: all bodies together are over the budget.
            BadRequestError: the body did not arrive, or took too long.
        """
        for name, value in scope["headers"]:
            if name == b"content-length":
                if value.isdigit():
                    self._check(int(value))
                break
        try:
            async with asyncio.timeout(_BODY_SECONDS):
                return await self._read(receive)
        except TimeoutError as error:
            raise BadRequestError(f"the body took more than {_BODY_SECONDS} s") from error

    async def _read(self, receive: Receive) -> bytes:
        chunks: list[bytes] = []
        while True:
            message: Any = await receive()
            if message["type"] == "http.disconnect":
                raise BadRequestError("the body ended early")
            chunk: bytes = message.get("body", b"")
            self._check(self._size + len(chunk))
            self._size += len(chunk)
            self._budget.size += len(chunk)
            chunks.append(chunk)
            if not message.get("more_body", False):
                return b"".join(chunks)

    def release(self) -> None:
        """Give the body's size back to the budget. Idempotent."""
        self._budget.size -= self._size
        self._size = 0

    def _check(self, size: int) -> None:
        if size > self._size_max:
            raise EntryTooLargeError(f"the value is over {self._size_max} bytes, the entry limit")
        others = self._budget.size - self._size
        if others and others + size > self._budget.size_max:
            raise OverloadedError("the service is receiving too much data; try again later")
