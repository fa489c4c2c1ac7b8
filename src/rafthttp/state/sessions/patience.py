"""`patiently`: lets a task's calls to queues, results and state wait out an outage.

Such a call is made again whenever it has failed. A command keeps its first number, so it is applied
once. An outage of any length leaves its session alive, because the clock of the sessions moves by
at most a minute from one entry to the next.

Only the entry points of these calls read `PATIENCE`, and they pass its value on. Background tasks
inherit the context of whichever call started them, so no code below may read it. Those of the
application are patient only until the block that has started them ends.
"""

from __future__ import annotations

import asyncio
import logging
import math
import time
from collections.abc import Awaitable, Callable, Generator
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass, replace
from functools import partial
from typing import Final, TypeVar

from rafthttp.raft.errors import (
    EntryTooLargeError,
    Outcome,
    QueueFullError,
    RaftError,
    RequestReusedError,
    SessionExpiredError,
    VersionError,
    one_line,
)
from rafthttp.raft.support.bounded_log import BoundedLog
from rafthttp.state.sessions.attempts import Attempts, Effect, NoAccessError, Pace
from rafthttp.state.sessions.client import Numbering
from rafthttp.state.sessions.envelope import SessionRequest

_T = TypeVar("_T")

_log: Final = BoundedLog(logging.getLogger("rafthttp.queues"))

_PACE: Final = Pace(pause_first=0.02, pause_max=0.5, attempt_min=0)
"""Most calls fail only after their timeout. The pauses are for those that are refused at once."""

_FINAL_ERRORS: Final = (
    EntryTooLargeError,
    NoAccessError,
    QueueFullError,
    RequestReusedError,
    SessionExpiredError,
    VersionError,
)
"""These errors do not end with an outage."""


@dataclass(frozen=True, slots=True)
class Patience:
    """Repeats calls until they succeed, or until one of its `conditions` for giving up is true.

    It also gives up once its block of `patiently` `has_ended`.
    """

    has_ended: Callable[[], bool]
    conditions: tuple[Callable[[], bool], ...] = ()

    def gives_up(self) -> bool:
        """Return whether a call that has just failed must raise its error."""
        return self.has_ended() or any(condition() for condition in self.conditions)

    def until(self, gives_up: Callable[[], bool]) -> Patience:
        """Return the same patience with one more condition for giving up."""
        return replace(self, conditions=(*self.conditions, gives_up))

    async def repeat(self, send: Callable[[], Awaitable[_T]], effect: Effect) -> _T:
        """Return the first result of `send`.

        Raises:
            RaftError: the outcome is unknown if any attempt may have had an effect.
        """
        attempts = _PatientAttempts(self, effect)
        while True:
            try:
                return await send()
            except RaftError as error:
                pause = attempts.pause_after(error)
            await asyncio.sleep(pause)

    async def apply_once(
        self,
        send: Callable[[SessionRequest], Awaitable[_T]],
        take_number: Callable[[], Awaitable[SessionRequest]],
        numbering: Numbering,
        is_state_lost: Callable[[], bool] = lambda: False,
    ) -> _T:
        """Send a command under one number until it is answered.

        Args:
            send: sends the command with the given number, and never with another.
            take_number: returns the next number of `numbering`, and opens a session if needed.
            numbering: gets the number back.
            is_state_lost: whether a state in memory has ended, with all that was applied to it.

        Raises:
            SessionExpiredError: the members have forgotten whether they applied the command.
            RaftError: as `repeat`.
        """
        while True:
            number = await self.repeat(take_number, Effect.HARMLESS)
            try:
                return await self.repeat(partial(send, number), Effect.ONCE)
            except SessionExpiredError as error:
                outcome = Outcome.DEFINITE if is_state_lost() else error.outcome
                if not numbering.may_renumber(number, outcome):
                    raise
            finally:
                numbering.end(number)


class _PatientAttempts(Attempts):
    def __init__(self, patience: Patience, effect: Effect) -> None:
        super().__init__(effect, math.inf, _PACE, _FINAL_ERRORS)
        self._patience = patience
        self._has_warned = False

    def pause_after(self, error: RaftError) -> float:
        """Return the seconds until the next attempt, or raise the error that ends the call."""
        if not self.may_repeat(error) or self._patience.gives_up():
            raise self.final(error)
        if not self._has_warned:
            self._has_warned = True
            _log.warning("a worker waits until the cluster answers: %s", one_line(str(error)))
        return self.next_pause(now=0)


PATIENCE: Final = ContextVar[Patience | None]("rafthttp_patience", default=None)
"""The patience of the running task, or None outside of `patiently`."""


@contextmanager
def patiently(gives_up: Callable[[], bool] | None = None) -> Generator[None]:
    """Let a block's commands, queries, messages and calls of a back end wait out an outage.

    Args:
        gives_up: called after each failure, on any thread, as are those of the enclosing blocks. If
            it returns True, the call raises its error. If it raises, so does the call.
    """
    outer = PATIENCE.get()
    inherited = () if outer is None or outer.has_ended() else outer.conditions
    has_ended = False
    patience = Patience(lambda: has_ended, inherited)
    PATIENCE.set(patience if gives_up is None else patience.until(gives_up))
    try:
        yield
    finally:
        has_ended = True
        PATIENCE.set(outer)  # `reset` fails if the collector closes the coroutine


def repeat_harmless(step: Callable[[], _T]) -> _T:
    """Return the result of a blocking step that may run twice. Within `patiently`, repeat it."""
    if (patience := PATIENCE.get()) is None:
        return step()
    attempts = _PatientAttempts(patience, Effect.HARMLESS)
    while True:
        try:
            return step()
        except RaftError as error:
            pause = attempts.pause_after(error)
        time.sleep(pause)
