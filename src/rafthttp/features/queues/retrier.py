"""`Retrier`: repeats the calls of a consumer or a listener through any outage."""

from __future__ import annotations

import asyncio
import logging
import math
from collections.abc import Callable
from typing import Final, TypeVar

from rafthttp.features.locks.claims import read_clock
from rafthttp.features.queues.calls import Ask, QueueCall
from rafthttp.raft.errors import (
    CommandError,
    Outcome,
    RaftError,
    TimedOutError,
    VersionError,
    one_line,
)
from rafthttp.raft.support.backoff import backoff

_log: Final = logging.getLogger("rafthttp.queues")

_PAUSES: Final = (0.02, 0.5)
"""Seconds after a failure, doubled from the first to the second. A new leader waits for 2 s."""
_QUIET_SECONDS: Final = 3.0
"""A shorter failure, such as an election, is not logged."""
_REMINDER_SECONDS: Final = 60.0
_POLL_SECONDS: Final = 0.25

_T = TypeVar("_T")


class Retrier:
    """Makes calls that are safe to repeat. `trouble` begins the warning if they keep failing."""

    def __init__(self, ask: Ask, trouble: str) -> None:
        self._ask, self._trouble = ask, trouble
        self._remind_at = -math.inf
        self._error: Exception | None = None

    def too_late(self, what: str, seconds: float) -> RaftError:
        """Return the error for a caller who has waited in vain, with the reason if it is known."""
        kind = VersionError if isinstance(self._error, VersionError) else TimedOutError
        text = f"{what} within {seconds:g} s: {self._error or 'no member has answered'}"
        return kind(text, outcome=Outcome.DEFINITE)

    async def wait(self, call: QueueCall[_T], has_news: Callable[[_T], object]) -> _T:
        """Make a call that waits at a member. If that had no place for it, pause here."""
        began = read_clock()
        result = await self(call)
        if not has_news(result):
            await asyncio.sleep(began + _POLL_SECONDS - read_clock())
        return result

    async def __call__(self, call: QueueCall[_T]) -> _T:
        """Return the result, however long that takes."""
        began, failures = read_clock(), 0
        while True:
            try:
                result: _T = await self._ask(call)
            except (RaftError, CommandError) as error:
                self._error = error
                if (now := read_clock()) >= max(began + _QUIET_SECONDS, self._remind_at):
                    self._remind_at = now + _REMINDER_SECONDS
                    _log.warning("%s, and keeps trying: %s", self._trouble, one_line(str(error)))
                await asyncio.sleep(backoff(*_PAUSES, failures))
                failures += 1
            else:
                self._error = None
                return result
