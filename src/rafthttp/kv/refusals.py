"""Turn errors into HTTP responses of the key-value API."""

from __future__ import annotations

from typing import Final

from starlette.responses import JSONResponse

from rafthttp import (
    CommandError,
    EntryTooLargeError,
    Leader,
    MembershipError,
    Outcome,
    RaftError,
    RequestReusedError,
    SessionExpiredError,
)
from rafthttp.admin.access import error_response
from rafthttp.kv.commands import InvalidCommandError
from rafthttp.kv.idempotency import IdempotencyKeyError

_RETRY_AFTER: Final = {"Retry-After": "1"}


class BadRequestError(ValueError):
    """The request is invalid."""


class NotSupportedError(ValueError):
    """The request needs something that this service was started without."""


def refusal(error: Exception, known: Leader | None) -> JSONResponse | None:
    """Make the response to a request that failed. Return None for an unexpected error.

    Args:
        error: the error that the request raised.
        known: the leader to report if the error does not name one.
    """
    leader = None if known is None else known._asdict()
    text = str(error)
    if isinstance(error, BadRequestError | InvalidCommandError | IdempotencyKeyError):
        return error_response(400, text, leader=leader)
    if isinstance(error, NotSupportedError):
        return error_response(501, text, leader=leader)
    if isinstance(error, EntryTooLargeError):
        return error_response(413, text, leader=leader)
    if isinstance(error, RaftError):
        leader = leader if error.leader is None else error.leader._asdict()
        if error.outcome is Outcome.UNKNOWN:
            return error_response(504, text, outcome="unknown", leader=leader)
        if isinstance(error, RequestReusedError | SessionExpiredError):
            status = 422 if isinstance(error, RequestReusedError) else 410
            return error_response(status, text, leader=leader)
        return error_response(503, text, leader=leader, headers=_RETRY_AFTER)
    if isinstance(error, MembershipError):
        refused = error.status in {400, 401, 403}
        status = error.status if refused and error.status else 503
        return error_response(status, text, leader=leader, headers=_RETRY_AFTER)
    if isinstance(error, CommandError):
        # The command was applied.
        return error_response(500, text, outcome="unknown", leader=leader)
    return None
