"""Repeats a call until a leader answers it, as far as its outcome allows."""

from __future__ import annotations

import asyncio
import random
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Any, Final, TypeVar

from rafthttp.node.forwarding.format import ForwardRefusedError
from rafthttp.raft.errors import (
    EntryTooLargeError,
    Outcome,
    OverloadedError,
    RaftError,
    RequestReusedError,
    SessionExpiredError,
    ShutdownError,
    TimedOutError,
    describe_failure,
)
from rafthttp.raft.support.backoff import backoff

_PAUSES: Final = (0.01, 0.25)
"""Seconds between attempts: doubled from the first value to the second, with jitter. A change of
leader ends a pause early. An election takes a tenth of a second at best."""

_ATTEMPT_SECONDS_MIN: Final = 0.001
"""With less time left there is no further attempt. The command could be sent, but no answer would
come in time, and a definite refusal would become an unknown outcome."""

_FINAL: Final = (
    EntryTooLargeError,
    ForwardRefusedError,
    OverloadedError,
    RequestReusedError,
    SessionExpiredError,
)
"""Errors that another attempt would not change."""

_T = TypeVar("_T")


class Retries:
    """Repeats the calls of one server.

    Args:
        has_ended: returns whether the server has stopped, so that waiting is useless.
        wait_changed: returns once the leader has changed.
        failure: returns the error that has stopped the server, if there is one.
    """

    def __init__(
        self,
        has_ended: Callable[[], bool],
        wait_changed: Callable[[], Awaitable[Any]],
        failure: Callable[[], Exception | None] = lambda: None,
    ) -> None:
        self._failure = failure
        self._loop = asyncio.get_running_loop()
        self._has_ended = has_ended
        self._wait_changed = wait_changed

    def also_ended_by(self, condition: Callable[[], bool]) -> Retries:
        """Return the same for calls that are also useless to repeat while a condition is true."""
        return Retries(lambda: self._has_ended() or condition(), self._wait_changed, self._failure)

    async def run(
        self,
        attempt: Callable[[float], Awaitable[_T]],
        timeout: float,
        *,
        repeatable: bool = False,
        applies_once: bool = False,
    ) -> _T:
        """Call `attempt` until it succeeds or may not be repeated, and return its result.

        Args:
            attempt: called with the seconds that are left.
            timeout: seconds for all attempts together.
            repeatable: whether the call may be repeated after an unknown outcome because it
                changes nothing.
            applies_once: whether it may be repeated because the replicas recognise the repetition.
                An unknown outcome stays unknown if no later attempt is answered.

        Raises:
            RaftError: the error of the last attempt, or `TimedOutError`. The outcome is unknown if
                any attempt may have had an effect.
        """
        began = self._loop.time()
        try:
            return await attempt(max(timeout, _ATTEMPT_SECONDS_MIN))
        except RaftError as error:
            return await self.repeat(
                attempt, error, began, timeout, repeatable=repeatable, applies_once=applies_once
            )

    async def repeat(
        self,
        attempt: Callable[[float], Awaitable[_T]],
        error: RaftError,
        began: float,
        timeout: float,
        *,
        repeatable: bool = False,
        applies_once: bool = False,
    ) -> _T:
        """Go on as `run` does, after the first attempt has raised `error`.

        The timeout counts from `began`, a time of the event loop's clock.
        """
        deadline = began + timeout
        pauses = 0
        is_unknown = False
        try:
            while True:
                if error.outcome is Outcome.UNKNOWN:
                    if not (repeatable or applies_once):
                        raise error
                    is_unknown = is_unknown or applies_once
                if isinstance(error, _FINAL) or self._has_ended():
                    failure = self._failure()
                    if failure and (cause := describe_failure(failure)) not in str(error):
                        error = _with_failure(error, cause)
                    is_read = repeatable and not applies_once
                    if is_read and error.outcome is Outcome.UNKNOWN and self._has_ended():
                        raise ShutdownError(str(error)) from error  # it has no effect
                    if is_unknown and error.outcome is Outcome.DEFINITE:
                        # Only the last attempt had no effect for sure.
                        raise type(error)(
                            f"an earlier attempt may have been applied: {error}",
                            outcome=Outcome.UNKNOWN,
                            leader=error.leader,
                        ) from error
                    raise error
                remaining = await self._pause(backoff(*_PAUSES, pauses), deadline)
                if remaining <= _ATTEMPT_SECONDS_MIN:
                    raise TimedOutError(
                        f"not done within {timeout:.3g} s: {error}",
                        outcome=Outcome.UNKNOWN if is_unknown else Outcome.DEFINITE,
                        leader=error.leader,
                    ) from error
                try:
                    return await attempt(remaining)
                except RaftError as later:
                    error = later
                pauses += 1
        finally:
            del error  # its traceback refers to this frame, which would be a reference cycle

    async def _pause(self, seconds: float, deadline: float) -> float:
        """Wait before the next attempt, and return the seconds that are left then."""
        remaining = deadline - self._loop.time()
        if remaining > _ATTEMPT_SECONDS_MIN:
            with suppress(TimeoutError):
                jittered = seconds * random.uniform(0.5, 1.0)  # noqa: S311 - jitter
                async with asyncio.timeout(min(jittered, remaining)):
                    await self._wait_changed()
        return deadline - self._loop.time()


def _with_failure(error: RaftError, failure: str) -> RaftError:
    """Return the error of a call, with the failure of the server if that ends the attempts."""
    if isinstance(error, ShutdownError):
        return ShutdownError(f"{error}: {failure}", outcome=error.outcome)
    if isinstance(error, _FINAL):
        return error
    return ShutdownError(f"the server is shut down: {failure}", outcome=error.outcome)
