"""Report to Sentry the errors for which visitors get 503 or 504, once a minute for each class.

Sentry sees no error that a handler has answered, as in FastAPI, and its SDK 3 makes no event of a
log line. Under Django it sees the error of every request, so an outage could use up a quota.
The limit also holds for a site that only uses a client or the adapters, whose visitors get 500.
"""

from __future__ import annotations

import sys
from collections.abc import Callable
from typing import Any, Final
from weakref import WeakSet

from rafthttp.raft.errors import RaftError
from rafthttp.raft.support.log_limit import LogLimit

_SDK: Final = "sentry_sdk"

_WEB_MECHANISMS: Final = frozenset(
    {"asgi", "django", "falcon", "flask", "litestar", "quart", "sanic", "starlette", "wsgi"}
)
"""Sentry's names of the integrations that report the errors of requests."""


class ErrorEvents:
    """Sends the events, and holds those of Sentry's own integrations to the same limit.

    Attributes:
        find_request_errors: Returns what the framework has caught in the current request, or None
            outside a request to a mounted node.
    """

    def __init__(self) -> None:
        self.find_request_errors: Callable[[], list[BaseException | None] | None] = lambda: None
        self._limit = LogLimit()
        self._uncaught: WeakSet[RaftError] = WeakSet()
        self._is_watching = False

    def watch_sentry(self) -> None:
        """Begin to limit Sentry's own events, if the application has imported SDK 2 or newer."""
        scopes = getattr(sys.modules.get(_SDK), "Scope", None)
        if scopes is not None and hasattr(scopes, "get_global_scope") and not self._is_watching:
            self._is_watching = True
            scopes.get_global_scope().add_error_processor(self._limit_event)

    def report(self, error: RaftError, error_id: str) -> None:
        """Send an event, unless there was one for such an error in the last minute."""
        self.watch_sentry()
        if self._is_watching and self._limit.allow(type(error).__name__):
            sys.modules[_SDK].capture_exception(error, tags={"raft_error_id": error_id})

    def _limit_event(
        self, event: dict[str, Any], exc_info: tuple[Any, ...]
    ) -> dict[str, Any] | None:
        """Drop a surplus event of a request's uncaught error. The application's own events stay."""
        error = exc_info[1]
        # Celery raises kombu's `OperationalError` from our error.
        cause = error if isinstance(error, RaftError) else getattr(error, "__cause__", None)
        if not isinstance(cause, RaftError):
            return event
        request_errors = self.find_request_errors()
        mechanism = event["exception"]["values"][-1].get("mechanism") or {}
        if mechanism.get("type") == "logging":  # Flask also logs the error that it has signalled
            is_uncaught = cause in self._uncaught or error in (request_errors or ())
        else:
            is_request = request_errors is not None or mechanism.get("type") in _WEB_MECHANISMS
            is_uncaught = is_request and mechanism.get("handled") is False
        if not is_uncaught:
            return event
        self._uncaught.add(cause)
        return event if self._limit.allow(type(cause).__name__) else None


error_events: Final = ErrorEvents()
