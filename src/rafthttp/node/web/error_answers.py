"""Answer a request that failed with a `RaftError`, in any ASGI application.

The status is 503 if nothing was done, so that the client may repeat the request. It is 504 if the
command may still be applied.
"""

from __future__ import annotations

import json
import sys
from collections.abc import MutableMapping
from contextvars import ContextVar
from typing import TYPE_CHECKING, Any, Final

from rafthttp.http.incoming.asgi import Application, Receive, Scope, Send
from rafthttp.raft.errors import Outcome, RaftError

if TYPE_CHECKING:  # an application that serves aiohttp or Django does not have it
    from starlette.requests import HTTPConnection
    from starlette.responses import Response

JSON: Final = "application/json"
DESCRIBE_BODY: Final = ("content-type", "content-length", "content-encoding", "etag")

caught_errors: Final[ContextVar[list[BaseException | None]]] = ContextVar("rafthttp_request_errors")
"""The exceptions that Django or Flask has caught during the current request."""


def answer_to(error: RaftError) -> tuple[bytes, int]:
    """Return the body and the status."""
    fields = {"error": str(error), "outcome": error.outcome.value}
    body = json.dumps(fields, separators=(",", ":")).encode()
    return body, 503 if error.outcome is Outcome.DEFINITE else 504


async def answer_error(request: HTTPConnection, error: Exception) -> Response:
    """Be the exception handler of a Starlette application."""
    from starlette.responses import Response

    if not isinstance(error, RaftError) or request.scope["type"] != "http":
        raise error  # a WebSocket gets no response
    return Response(*answer_to(error), media_type=JSON)


class ErrorAnswers:
    """Answers the `RaftError` that an application raises, or for which Django answers 500.

    Django reports the exception by a signal, also from within wrappers such as those of Channels.
    """

    def __init__(self, app: Application) -> None:
        self.app = app
        watch_frameworks()

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Serve one ASGI connection."""
        if scope["type"] != "http":
            await self.app(scope, receive, send)
            return
        errors: list[BaseException | None] = []
        has_begun = is_replaced = False

        async def send_or_replace(message: MutableMapping[str, Any]) -> None:
            nonlocal has_begun, is_replaced
            if message["type"] == "http.response.start":
                has_begun = True
                if message["status"] == 500 and errors and isinstance(errors[0], RaftError):
                    is_replaced = True
                    await _send_answer(errors[0], message.get("headers", ()), send)
            if not is_replaced:
                await send(message)

        token = caught_errors.set(errors)
        try:
            await self.app(scope, receive, send_or_replace)
        except RaftError as error:
            if has_begun:
                raise
            await _send_answer(error, (), send)
        finally:
            caught_errors.reset(token)


def watch_frameworks() -> None:
    """Let Django and Flask, if they are in use, add to `caught_errors`."""
    for module in ("django.core.signals", "flask.signals"):
        signals = sys.modules.get(module)
        # Flask before 2.3 has signals only with blinker.
        if signals is not None and vars(signals).get("signals_available", True):
            signals.got_request_exception.connect(_note_error)


def _note_error(sender: object = None, **_: object) -> None:
    caught_errors.get([]).append(sys.exception())


async def _send_answer(error: RaftError, headers: Any, send: Send) -> None:
    """Send the answer, with those headers of the application that do not describe its own body."""
    body, status = answer_to(error)
    described = [name.encode() for name in DESCRIBE_BODY]
    fields = [(name, value) for name, value in headers if name.lower() not in described]
    fields += [(b"content-type", JSON.encode()), (b"content-length", b"%d" % len(body))]
    await send({"type": "http.response.start", "status": status, "headers": fields})
    await send({"type": "http.response.body", "body": body})
