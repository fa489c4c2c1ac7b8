"""The HTTP API of the key-value service, as a Starlette application.

Any node answers any request. `Node.apply` sends writes to the leader, and reads wait for
`Node.linearizable` unless the client accepts outdated data.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from typing import Any, Final

from starlette.applications import Starlette
from starlette.middleware import Middleware
from starlette.requests import Request
from starlette.responses import Response
from starlette.routing import BaseRoute, Match, NoMatchFound, Route
from starlette.types import Receive, Scope, Send

from rafthttp import Node
from rafthttp.admin.access import Guard, JSONLine, Network
from rafthttp.admin.app import PROBES, admin_routes
from rafthttp.http import Tokens
from rafthttp.kv.consistency import wait_until_readable
from rafthttp.kv.fsm import KVStateMachine
from rafthttp.kv.keys import Keys, KeysFirst, consistency_of, is_for_key
from rafthttp.kv.openapi import DESCRIPTION
from rafthttp.kv.refusals import BadRequestError, NotSupportedError, refusal

LIST_LIMIT_DEFAULT: Final = 1000
# A page of ten thousand keys blocks the event loop for about 10 ms.
LIST_LIMIT_MAX: Final = 10_000

_LIMIT: Final = re.compile("[0-9]{1,5}")


class KVService:
    """The routes of the API for one node.

    Args:
        node: the node that runs the state machine.
        fsm: the state machine of `node`.
        timeout: seconds for one request.
    """

    def __init__(
        self,
        node: Node,
        fsm: KVStateMachine,
        *,
        timeout: float = 5.0,
    ) -> None:
        self._node = node
        self._fsm = fsm
        self._timeout = timeout
        self.keys = Keys(node, fsm, timeout)
        """Answers `/kv/{key}`."""

    def routes(self) -> list[BaseRoute]:
        """Return the routes for a Starlette or FastAPI application."""
        return [
            _KeyRoute(self.keys),
            Route("/kv", self._guarded(self.list_keys), methods=["GET"]),
            *admin_routes(self._node),
            Route("/sessions", self._guarded(self.open_session), methods=["POST"]),
            Route("/openapi.json", self._guarded(self.openapi), methods=["GET"]),
        ]

    # -- keys

    async def open_session(self, request: Request) -> Response:
        """Open a session for requests with a numbered `Idempotency-Key`."""
        del request
        if not self._node.applies_once:
            raise NotSupportedError("this service runs without sessions")
        session = await self._node.open_session(timeout=self._timeout)
        return JSONLine({"session": session.key.hex()}, 201)

    async def list_keys(self, request: Request) -> Response:
        """Return a page of the keys with a prefix, in order."""
        query = request.query_params
        prefix, after = query.get("prefix", ""), query.get("after")
        limit = _limit(query.get("limit"))
        await wait_until_readable(self._node, consistency_of(request.scope), self._timeout)
        found = self._fsm.list(prefix, after=after, limit=limit + 1)
        page = found[:limit]
        keys = [{"key": info.key, "size": info.size} for info in page]
        following = page[-1].key if len(found) > limit else None
        return JSONLine({"prefix": prefix, "keys": keys, "next": following})

    # -- the node

    async def openapi(self, request: Request) -> Response:
        """Return the API's description in OpenAPI."""
        del request
        return JSONLine(DESCRIPTION)

    # -- inside

    def _guarded(self, endpoint: Callable[[Request], Any]) -> Callable[[Request], Any]:
        async def guarded(request: Request) -> Response:
            return await self._answered(lambda: endpoint(request))

        return guarded

    async def _answered(self, call: Callable[[], Any]) -> Response:
        """Return the response, or the one that stands for the error."""
        try:
            response: Response = await call()
        except Exception as error:
            refused = refusal(error, self._node.leader)
            if refused is None:
                raise
            return refused
        return response


def create_app(
    node: Node,
    fsm: KVStateMachine,
    *,
    token: str | Tokens | None = None,
    allow: Sequence[Network] = (),
    timeout: float = 5.0,
    path: str | None = None,
) -> Starlette:
    """Make the application of one node: the key-value API and the endpoint for members.

    It starts and stops the node with itself.

    Args:
        node: the node that runs `fsm`.
        fsm: see `KVService`.
        token: the token or tokens to accept. One is required for everything but the probes and the
            endpoint for members, which has access control of its own. Without tokens, `Host` must
            be an IP address, `localhost` or the host of the node's address.
        allow: the networks that may use the service, with the same exceptions. If empty, all may.
        timeout: see `KVService`.
        path: the path of the endpoint for members within the application, if the application is
            served below a prefix (ASGI's `root_path`). By default, the node's path.
    """
    service = KVService(node, fsm, timeout=timeout)
    path = node.path if path is None else path
    open_paths = [below + probe for below in ("", path) for probe in PROBES]
    guard = Middleware(
        Guard,
        address=lambda: node.address,
        token=token,
        allow=allow,
        open_paths=[path, *open_paths],
    )
    app = Starlette(
        routes=service.routes(),
        middleware=[guard, Middleware(KeysFirst, keys=service.keys)],
    )
    return node.mount(app, path)


class _KeyRoute(BaseRoute):
    """The route `/kv/{key}`. Starlette's own routes do not match keys with a line feed."""

    def __init__(self, keys: Keys) -> None:
        self._keys = keys

    def matches(self, scope: Scope) -> tuple[Match, Scope]:
        return (Match.FULL if is_for_key(scope) else Match.NONE), {}

    def url_path_for(self, name: str, /, **path_params: Any) -> Any:
        raise NoMatchFound(name, path_params)

    async def handle(self, scope: Scope, receive: Receive, send: Send) -> None:
        await self._keys(scope, receive, send)


def _limit(text: str | None) -> int:
    if text is None:
        return LIST_LIMIT_DEFAULT
    if not _LIMIT.fullmatch(text) or not 1 <= int(text) <= LIST_LIMIT_MAX:
        raise BadRequestError(f"limit must be from 1 to {LIST_LIMIT_MAX}")
    return int(text)
