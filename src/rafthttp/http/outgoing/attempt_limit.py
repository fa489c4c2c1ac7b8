"""`AttemptLimit`: decides when one attempt of a call is given up, so that slow is not dead.

An attempt gets a part of its call's time, which leaves time for another member. That part begins
anew while the request or the answer flows fast enough to be complete within the call's time. So a
member that falls silent is left as soon after its last byte as after the start of a small call.

This module knows sizes and times, and does no I/O.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable
from contextvars import ContextVar
from typing import Final, NamedTuple, Self

from rafthttp.raft.support.timeouts import TIMER_ERROR_SECONDS

LARGE_COMMAND_BYTES: Final = 128 << 10
"""A member may need longer than an attempt to pass such a command on: 1 s at 1 Mbit/s."""

PROGRESS_BYTES: Final = 256 << 10
"""A transfer that no caller's timeout bounds must carry this much in each 10 s, as in Raft."""

_BYTES_A_SECOND_MIN: Final = PROGRESS_BYTES / 10

_WATCHED_BYTES_MIN: Final = 16 << 10
"""A smaller request leaves in about one round trip, so watching it would only cost time."""

_CHECKS: Final = 8
"""A request that is being sent is checked so often in the time of one attempt."""


class _Sample(NamedTuple):
    """So many bytes had arrived at a time."""

    at: float
    arrived_bytes: int


class AttemptLimit:
    """The end of one attempt. Its connection calls `start`, and waits as `seconds_to_wait` says.

    Within its `with` block, `find_limit` returns it to the routes that the same task calls.

    Args:
        call_seconds: The whole call has so much time left. With 0, the attempt is never prolonged.
        clock: All times are of this clock.

    Attributes:
        prolonged_until: The attempt has earned the time until then by its progress.
        check_member: Begins to find out whether a member that has got the whole request still
            reaches a quorum, and if so calls `note_member_works`. None if that earns no time.
        on_receiving: Gets the size so far of an answer that arrives fast enough. With it, no caller
            waits, and an answer that keeps the least rate may take longer than `call_seconds`.
    """

    prolonged_until = -math.inf
    check_member: Callable[[AttemptLimit], object] | None = None
    on_receiving: Callable[[int], object] | None = None

    def __init__(self, call_seconds: float, clock: Callable[[], float]) -> None:
        self._clock = clock
        self._deadline = clock() + call_seconds

    def __enter__(self) -> Self:
        self._outer = _OF_TASK.get()
        _OF_TASK.set((id(asyncio.current_task()), self))
        self._is_entered = True
        return self

    def __exit__(self, *_: object) -> None:
        self._is_entered = False
        _OF_TASK.set(self._outer)  # `reset` fails if the collector closes the coroutine

    @property
    def call_seconds(self) -> float:
        """The time that the whole call has left."""
        return self._deadline - self._clock()

    def start(self, seconds: float, request_bytes: int) -> float:
        """Give a request and its answer so many seconds. Return how long to wait at first."""
        self._began = self._clock()
        self._seconds = seconds
        self._request_bytes = request_bytes
        self._count_sent: Callable[[], int] | None = None
        self._first_received: _Sample | None = None
        self._is_watched = request_bytes >= _WATCHED_BYTES_MIN
        if not self._is_watched:
            return seconds
        self._first_sent: _Sample | None = None
        self._last_sent = _Sample(self._began, 0)
        self._checked_end = -math.inf
        return seconds / _CHECKS

    def watch_request(self, count_sent: Callable[[], int]) -> None:
        """Note that the request leaves next. The function returns `Stream.sent_bytes`."""
        if self._is_watched:
            sent_before = count_sent()
            self._count_sent = lambda: count_sent() - sent_before

    def note_sent(self) -> None:
        """Note that the member has the whole request, which has needed no connection."""
        self._last_sent = _Sample(self._clock(), self._request_bytes)

    def note_received(self, more_bytes: int, missing_bytes: int) -> None:
        """Note that a part of the answer has arrived."""
        now = self._clock()
        if self._first_received is None:
            self._is_watched = False
            self._first_received = _Sample(now, more_bytes)
            self._received_bytes = more_bytes
            return
        self._received_bytes += more_bytes
        deadline = self._deadline
        if self.on_receiving is not None:
            deadline = max(deadline, now + self._seconds + missing_bytes / _BYTES_A_SECOND_MIN)
        latest = _Sample(now, self._received_bytes)
        if _predict_end(self._first_received, latest, missing_bytes) <= deadline:
            self._prolong(now, deadline)
            if self.on_receiving is not None:
                self.on_receiving(self._received_bytes)

    def note_member_works(self) -> None:
        """Give a member more time to pass a large command on. Any thread may call this."""
        self._prolong(self._clock(), self._end_of_passing_on())

    def seconds_to_wait(self) -> float:
        """Return how long to wait before asking again. At 0 or less, give the attempt up."""
        now = self._clock()
        if not self._is_watched:
            return self._end() - now
        if self._last_sent.arrived_bytes < self._request_bytes:
            self._check_request(now)
        elif self.check_member is not None:
            end = self._end()
            is_due = end - now <= self._seconds / 2 + self._seconds / _CHECKS
            if is_due and self._checked_end < end < self._end_of_passing_on():
                self._checked_end = end
                self.check_member(self)
        return min(self._end() - now, max(self._seconds / _CHECKS, 2 * TIMER_ERROR_SECONDS))

    def _check_request(self, now: float) -> None:
        """Prolong the attempt if more of the request has arrived since the previous check.

        Buffers take the first bytes at once, even for a frozen member. So the bytes until the first
        check do not count. Off Linux, that leaves out the own send buffer, too.
        """
        previous = self._last_sent
        if self._count_sent is None or now - previous.at < self._seconds / _CHECKS / 2:
            return
        latest = _Sample(now, self._count_sent())
        self._last_sent = latest
        if self._first_sent is None:
            self._first_sent = latest
        elif latest.arrived_bytes > previous.arrived_bytes:
            missing_bytes = self._request_bytes - latest.arrived_bytes
            if _predict_end(self._first_sent, latest, missing_bytes) <= self._deadline:
                self._prolong(previous.at, self._deadline)

    def _end_of_passing_on(self) -> float:
        """Return when to take the answer for lost, and leave time for a repetition if one fits."""
        sent_at = self._last_sent.at
        reserve = self._seconds if sent_at - self._began < self._seconds else 0.0
        return min(sent_at + self._request_bytes / _BYTES_A_SECOND_MIN, self._deadline - reserve)

    def _end(self) -> float:
        return max(self._began + self._seconds, self.prolonged_until)

    def _prolong(self, progress_at: float, deadline: float) -> None:
        self.prolonged_until = max(self.prolonged_until, min(progress_at + self._seconds, deadline))


_OF_TASK: Final = ContextVar[tuple[int, AttemptLimit] | None]("rafthttp_attempt", default=None)
"""The `id` of a task, and its limit. The task itself would be in a reference cycle."""


def find_limit() -> AttemptLimit:
    """Return the limit whose block this task is in, or else one that prolongs nothing."""
    if (found := _OF_TASK.get()) is not None:
        task_id, limit = found
        # A background task inherits the context of the attempt that has started it.
        if limit._is_entered and task_id == id(asyncio.current_task()):
            return limit
    return AttemptLimit(0.0, asyncio.get_running_loop().time)


def _predict_end(first: _Sample, latest: _Sample, missing_bytes: int) -> float:
    """Return when a transfer will be complete, at its rate between two samples."""
    moved_bytes = latest.arrived_bytes - first.arrived_bytes
    if moved_bytes <= 0:
        return math.inf
    return latest.at + missing_bytes * (latest.at - first.at) / moved_bytes
