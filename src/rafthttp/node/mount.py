"""Add a node to a Starlette or FastAPI application: endpoint, lifetime, and answers to errors."""

from __future__ import annotations

from collections.abc import AsyncGenerator
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from typing import TYPE_CHECKING, Any

from rafthttp.http.probes import probe_paths
from rafthttp.node.access_log import without_routine_requests
from rafthttp.raft.errors import Outcome, RaftError

if TYPE_CHECKING:  # an application that serves aiohttp or Django does not have it
    from starlette.applications import Starlette
    from starlette.requests import HTTPConnection
    from starlette.responses import Response
    from starlette.types import ASGIApp


def mount(
    app: Starlette,
    path: str,
    full_path: str,
    endpoint: ASGIApp,
    node: AbstractAsyncContextManager[Any],
    jobs: AbstractAsyncContextManager[Any],
) -> None:
    """Serve `endpoint` and its probes at this path, and run `node` while the application runs.

    The application answers a `RaftError` with 503 or 504, unless it has its own handler for it.

    There is one route for HTTP and one for WebSockets. (A Starlette `Mount` would redirect requests
    to a trailing slash, which the streams of other members do not follow.)

    Args:
        app: The application. Its own lifespan begins after the start of the node, and ends before
            the node stops.
        path: Within the application.
        full_path: The path that members request, with the prefix of the application.
        endpoint: Serves the requests of members and clients.
        node: Entered when the application starts.
        jobs: Entered last and left first, as jobs may need what the application's lifespan opens.
    """
    from starlette.routing import Route, WebSocketRoute

    app.router.routes.append(Route(path, endpoint=endpoint))
    for probe in probe_paths(path):
        app.router.routes.append(Route(probe, endpoint=endpoint, methods=["GET"]))
    app.router.routes.append(WebSocketRoute(path, endpoint=endpoint))
    app.exception_handlers.setdefault(RaftError, answer_error)
    inner = app.router.lifespan_context

    @asynccontextmanager
    async def lifespan(running: Any) -> AsyncGenerator[Any]:
        with without_routine_requests(full_path):
            async with node, inner(running) as state, jobs:
                yield state

    app.router.lifespan_context = lifespan


async def answer_error(request: HTTPConnection, error: Exception) -> Response:
    """Answer a request that failed with a `RaftError`.

    The status is 503 if nothing was done, so that the client may repeat the request. It is 504 if
    the command may still be applied.
    """
    from starlette.responses import JSONResponse

    if not isinstance(error, RaftError) or request.scope["type"] != "http":
        raise error  # a WebSocket gets no response
    status = 503 if error.outcome is Outcome.DEFINITE else 504
    return JSONResponse({"error": str(error), "outcome": error.outcome.value}, status)
