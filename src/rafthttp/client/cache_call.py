"""`CacheCall`: one call of the cache, as a client sends it."""

from __future__ import annotations

from typing import Any, NoReturn

from rafthttp.cache.requests import Request
from rafthttp.node.operations.client_format import UseCache
from rafthttp.raft.errors import CommandError, EntryTooLargeError, VersionError
from rafthttp.state.builtin.cache.operations import Get
from rafthttp.state.sessions.envelope import SessionRequest


class CacheCall:
    """Implements `Sendable` for a request."""

    def __init__(self, request: Request[Any]) -> None:
        self._operation = request.data
        self.is_query = isinstance(request.operation, Get)
        self.is_stale = request.is_stale
        self.needs_number = not self.is_query
        self.request_id: str | SessionRequest | None = None

    def request(self, *, is_described: bool = False) -> UseCache:
        """Return the request. It has no class to describe."""
        assert not isinstance(self.request_id, str), "only `call_once` has a key"
        return UseCache(self._operation, self.request_id, self.is_stale)

    def is_answered_by(self, answer: object) -> bool:
        """Return True, as a member never asks for more."""
        return True

    def old_request(self) -> NoReturn:
        """Raise `VersionError`, as the request has no earlier form."""
        raise VersionError(
            "a member does not know this call of the cache, because it runs an earlier release of"
            " raft-http or a bare FSM. Nothing was done. Upgrade all members first"
        )

    def explain(self, error: EntryTooLargeError | CommandError) -> Exception:
        """Return the error, which already names its cause."""
        return error
