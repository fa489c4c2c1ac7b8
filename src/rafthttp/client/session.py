"""`SharedSession`: the session of a client, from which all its threads take numbers."""

from __future__ import annotations

from typing import TypeAlias

from rafthttp.client.invocation import Sendable
from rafthttp.raft.support import green_threads
from rafthttp.raft.support.generations import generation
from rafthttp.state.sessions.client import ClientSession
from rafthttp.state.sessions.envelope import SessionRequest

Number: TypeAlias = tuple[ClientSession, SessionRequest]
"""A number, and the session that has given it."""


class SharedSession:
    """The current session of one process. Any thread may call its methods."""

    def __init__(self) -> None:
        self._current: ClientSession | None = None
        self._mutex = green_threads.thread_lock()
        self._generation = generation()

    def begin_for(self, call: Sendable) -> Number | None:
        """Give a command the next number, for `end`; return None if a new session is needed."""
        return green_threads.call_locked(self._mutex, self._begin_for, call)

    def _begin_for(self, call: Sendable) -> Number | None:
        if (session := self._current) is None or session.is_full:
            return None
        call.request_id = request = session.begin()
        return session, request

    def end(self, number: Number | None) -> None:
        """Mark a command as answered or given up. Members refuse an attempt that comes later."""
        # A greenlet survives a fork, and a thread of the parent may have held the mutex.
        if number is not None and self._generation == generation():
            green_threads.call_locked(self._mutex, number[0].end, number[1])

    def open(self, key: bytes) -> None:
        """Take later numbers from a new session."""
        self._current = ClientSession(key)

    def forget(self, request: SessionRequest) -> None:
        """Give no more numbers of the session of this request, which has expired."""
        if self._current is not None and self._current.key == request.session:
            self._current = None
