"""Answer a request that failed with a `RaftError` in a WSGI application, as `error_answers.py`."""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterable
from functools import partial
from types import GeneratorType
from typing import Any, Final
from wsgiref.types import StartResponse, WSGIApplication, WSGIEnvironment

from rafthttp.node.web.error_answers import (
    DESCRIBE_BODY,
    JSON,
    answer_to,
    caught_errors,
    watch_frameworks,
)
from rafthttp.node.workers.passing import status_line
from rafthttp.raft.errors import RaftError

_WRAPPERS_MAX: Final = 32


class WsgiErrorAnswers:
    """Answers the `RaftError` that an application raises, or for which it answers 500."""

    def __init__(self, app: WSGIApplication) -> None:
        self._app = app
        watch_frameworks()
        if (flask_app := _flask_in(app)) is not None:
            # Unlike `register_error_handler`, this also works after the first request.
            handlers = flask_app.error_handler_spec[None][None]
            handlers.setdefault(RaftError, partial(_answer_in_flask, flask_app))

    def __call__(self, environ: WSGIEnvironment, start_response: StartResponse) -> Iterable[bytes]:
        """Serve one request."""
        errors: list[BaseException | None] = []
        replacement: list[bytes] = []
        has_begun = False

        def start_or_replace(
            status: str, headers: list[tuple[str, str]], *exc_info: Any, **named: Any
        ) -> Callable[[bytes], object]:
            nonlocal has_begun
            has_begun = True
            if errors and status.startswith("500") and isinstance(errors[0], RaftError):
                status, headers, body = _answer(errors[0], headers)
                replacement.append(body)
            return start_response(status, headers, *exc_info, **named)

        def answer_raised(error: RaftError) -> bytes:
            status, headers, body = _answer(error, [])
            # With `exc_info`, the web server raises the error again if it has sent a head.
            start_response(status, headers, sys.exc_info() if has_begun else None)
            return body

        def answering(pieces: Iterable[bytes]) -> Iterable[bytes]:
            try:
                yield from pieces
            except RaftError as error:
                yield answer_raised(error)

        token = caught_errors.set(errors)
        try:
            response = self._app(environ, start_or_replace)
        except RaftError as error:
            return [answer_raised(error)]
        finally:
            caught_errors.reset(token)
        if not replacement:
            return answering(response) if isinstance(response, GeneratorType) else response
        if (close := getattr(response, "close", None)) is not None:
            close()
        return replacement


def _answer(
    error: RaftError, headers: list[tuple[str, str]]
) -> tuple[str, list[tuple[str, str]], bytes]:
    """Return the answer, with those headers of the application that do not describe its body."""
    body, status = answer_to(error)
    fields = [(name, value) for name, value in headers if name.lower() not in DESCRIBE_BODY]
    fields += [("Content-Type", JSON), ("Content-Length", str(len(body)))]
    return status_line(status), fields, body


def _flask_in(app: Any) -> Any:
    """Return the Flask application whose `wsgi_app` this is or wraps, or None."""
    if (flask := sys.modules.get("flask")) is not None:
        for _ in range(_WRAPPERS_MAX):
            if isinstance(app := getattr(app, "__self__", app), flask.Flask):
                return app
            app = getattr(app, "app", None) or getattr(app, "application", None)
    return None


def _answer_in_flask(app: Any, error: RaftError) -> Any:
    """Be the error handler, unless one for all exceptions has a better answer than 500."""
    if (general := app.error_handler_spec[None][None].get(Exception)) is not None:
        response = app.make_response(app.ensure_sync(general)(error))
        if response.status_code != 500:
            return response
    return app.response_class(*answer_to(error), content_type=JSON)
