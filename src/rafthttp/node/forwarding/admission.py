"""`Admission`: lets commands go on as fast as they are served, and refuses an overload.

A client, a node and the leader each have one. It knows sizes and times, and no commands.

Only a *window* of bytes is under way: what is served in a fraction of a second. The other commands
wait here in order. Small commands have an `Admission` of their own, so that they pass large ones.
Nothing of them was sent, so a refusal, a timeout or a cancellation is definite. A command keeps its
part of the window while it is repeated, so the window is also the budget for repetitions.

A burst waits if the measured rate serves it within its timeout. If not, that is an overload: until
it ends, a command is refused unless its turn comes soon.
"""

from __future__ import annotations

import asyncio
import math
from collections import OrderedDict, deque
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Final, NamedTuple, TypeAlias, TypeVar

from rafthttp.raft.errors import Outcome, OverloadedError, TimedOutError
from rafthttp.raft.support.timeouts import Timeouts

ADMITTED_SIZE_BYTES: Final = 8 << 10
"""A command is large from this size on, and always needs admission."""

UNCHECKED_BYTES_MAX: Final = 512 << 10
"""A node's small commands need admission only beyond this backlog, because it takes time."""

COMMAND_BYTES: Final = 64
"""What a small command counts for beside its size: its envelope and the fields of its entry."""

_WINDOW_BYTES_MIN: Final = 512 << 10
"""Also before a rate is known. A link of 10 Mbit/s carries it in less than half a second."""

_SMALL_WINDOW_BYTES_MIN: Final = 64 << 10
"""Small commands are limited by their number, too: this is some hundreds of them."""

_UNDER_WAY_MIN: Final = 2
"""Commands of any size, so that one is sent while the other is written."""

_SAMPLE_SECONDS: Final = 0.25
"""The shortest time for which a rate is measured, and what the window adds to the latency."""

_SAMPLES: Final = 4
"""The best of so many samples counts, so that an election or a pause is no overload."""

_GROWTH: Final = 1.5
"""The cluster is the limit if the latency has grown by this factor, and the rate has not."""

_LATENCY_SECONDS_MAX: Final = 1.0
"""No network or disk explains a longer latency, so the rest is a queue."""

_WAITING_SHARE: Final = 0.9
"""Of its timeout, a command may wait this part. If sent later, its outcome would be unknown."""

_SOON_SECONDS: Final = 0.5
"""The expected wait during an overload. It bridges the gaps between callers."""

_CALM_SECONDS: Final = 1.0
"""An overload has ended after this time without a refusal."""

_T = TypeVar("_T")
_Turn: TypeAlias = asyncio.Future[bool | None]
"""Gets True if a command may go on, False if it is refused, and None if its time is over."""


class _Waiter(NamedTuple):
    size: int
    patience: float


class _Rate:
    """Measures how fast commands are served. Time without a command under way does not count.

    Attributes:
        bytes_a_second: 0 until it is known.
        is_settled: whether a larger window would not raise it much.
        window_bytes: how much should be under way.
        served_at: when the last command was served.
    """

    def __init__(self, window_bytes_min: int) -> None:
        self._window_bytes_min = window_bytes_min
        self.bytes_a_second = 0.0
        self.is_settled = False
        self.window_bytes: float = window_bytes_min
        self.served_at = -math.inf
        self._samples = deque[float](maxlen=_SAMPLES)
        self._bytes = 0
        self._seconds = self._counted_at = 0.0
        self._latency = math.inf
        """The shortest since nothing was under way: that of the network and the disks alone."""

    def resume(self, now: float) -> None:
        """Note that a command begins while no other is under way."""
        self._counted_at, self._latency = now, math.inf

    def note_served(self, size: int, began: float, now: float) -> None:
        """Note that a command has its answer."""
        self._bytes += size
        self._seconds += now - self._counted_at
        self._counted_at = self.served_at = now
        self._latency = min(self._latency, now - began)
        if self._seconds < _SAMPLE_SECONDS:
            # Until the sample is complete, its bytes are a lower bound of what the window can be.
            self.window_bytes = max(self.window_bytes, self._bytes)
            return
        sample = self._bytes / self._seconds
        self._bytes, self._seconds = 0, 0.0
        self._samples.append(sample)
        has_queued = now - began > min(_GROWTH * self._latency, _LATENCY_SECONDS_MAX)
        self.is_settled = has_queued and sample < _GROWTH * self.bytes_a_second
        self.bytes_a_second = max(self._samples)
        seconds = _SAMPLE_SECONDS + 2 * min(self._latency, _LATENCY_SECONDS_MAX)
        self.window_bytes = max(self._window_bytes_min, self.bytes_a_second * seconds)

    def forget(self) -> None:
        """Measure again before the next refusal: a few commands show nothing of the capacity."""
        self.is_settled = False


class Admission:
    """The large or the small commands of one sender, on one event loop.

    Args:
        timeout: the usual seconds for a call. A command with less may be one attempt of a longer
            call, so it is no sign of an overload that it cannot be served in time.
        bytes_max: of all commands here, beyond which new ones are refused. One is always accepted.
        is_small: whether it is for commands below `ADMITTED_SIZE_BYTES`.

    Attributes:
        waiting_bytes: of the commands whose turn has not come.
    """

    def __init__(
        self, timeout: float, bytes_max: float = math.inf, *, is_small: bool = False
    ) -> None:
        self._timeout = timeout
        self._bytes_max = bytes_max
        self._rate = _Rate(_SMALL_WINDOW_BYTES_MIN if is_small else _WINDOW_BYTES_MIN)
        self._timeouts = Timeouts()
        self._waiting = OrderedDict[_Turn, _Waiter]()
        self.waiting_bytes = self._under_way = self._under_way_bytes = 0
        self._overload_seconds = 0.0
        """The wait that began the overload. Commands with more patience are not refused."""
        self._refused_at = -math.inf

    @property
    def is_idle(self) -> bool:
        """Whether no command is under way. Any thread may ask."""
        return not self._under_way

    async def run(self, size: int, timeout: float, send: Callable[[float], Awaitable[_T]]) -> _T:
        """Wait for a command's turn, call `send` with the seconds left, and return its result.

        Raises:
            OverloadedError, TimedOutError: definite, unless `send` has raised it.
        """
        loop = asyncio.get_running_loop()
        began = loop.time()
        if (held := self._under_way_bytes + self.waiting_bytes) and held + size > self._bytes_max:
            raise OverloadedError(f"{held} bytes of commands are pending; try again later")
        if not self._waiting and self._has_room(size):
            if not self._under_way:
                self._rate.resume(began)
            self._enter(size)
        else:
            await self._wait(loop, size, timeout)
            # The event loop may have been late, and a timeout must be above 0.
            timeout = max(began + timeout - loop.time(), (1 - _WAITING_SHARE) * timeout)
            began = loop.time()
        try:
            result = await send(timeout)
            self._rate.note_served(size, began, loop.time())
            return result
        finally:
            self._leave(size, loop.time())

    async def _wait(self, loop: asyncio.AbstractEventLoop, size: int, timeout: float) -> None:
        """Return once the command counts as under way."""
        now, waiter = loop.time(), _Waiter(size, _WAITING_SHARE * max(timeout, self._timeout))
        if not self._waiting and not self._is_overloaded(now):
            self._rate.forget()
        if self._refuses(waiter, self.waiting_bytes, now):
            await asyncio.sleep(0)  # a caller that repeats at once must not block the event loop
            raise self._refusal()
        turn: _Turn = loop.create_future()
        self._waiting[turn] = waiter
        self.waiting_bytes += size
        self._timeouts.add(turn, now + _WAITING_SHARE * timeout, partial(self._decide, None))
        try:
            may_go = await turn
        except asyncio.CancelledError:
            if turn in self._waiting:
                self._decide(False, turn)
            elif not turn.cancelled() and turn.result():
                self._leave(size, loop.time())
            raise
        if may_go is None:
            now = loop.time()
            if (
                timeout < _WAITING_SHARE * self._timeout
                or now - self._rate.served_at > _CALM_SECONDS
            ):
                raise TimedOutError(
                    f"the command was not sent within {timeout:.3g} s, because earlier"
                    " commands have no answer yet",
                    outcome=Outcome.DEFINITE,
                )
            self._overload_seconds, self._refused_at = timeout, now  # the rate promised too much
            self._shed(now)
        elif may_go:
            return
        raise self._refusal()

    def _has_room(self, size: int) -> bool:
        fits = self._under_way_bytes + size <= self._rate.window_bytes
        return fits or self._under_way < _UNDER_WAY_MIN

    def _enter(self, size: int) -> None:
        self._under_way += 1
        self._under_way_bytes += size

    def _leave(self, size: int, now: float) -> None:
        self._under_way -= 1
        self._under_way_bytes -= size
        while self._waiting:
            turn, waiter = next(iter(self._waiting.items()))
            if not self._has_room(waiter.size):
                last = next(reversed(self._waiting.values()))
                if self._refuses(last, self.waiting_bytes - last.size, now):
                    self._shed(now)
                return
            if not turn.cancelled():
                self._enter(waiter.size)
            self._decide(True, turn)

    def _decide(self, may_go: bool | None, turn: _Turn) -> None:
        self.waiting_bytes -= self._waiting.pop(turn).size
        if not turn.cancelled():
            turn.set_result(may_go)

    def _is_overloaded(self, now: float) -> bool:
        return now - self._refused_at < _CALM_SECONDS

    def _refuses(self, waiter: _Waiter, ahead_bytes: int, now: float) -> bool:
        """Decide on a command behind so many waiting bytes, and note a refusal."""
        rate = self._rate.bytes_a_second
        if not rate or not ahead_bytes:
            return False
        wait = (ahead_bytes + waiter.size) / rate
        if self._is_overloaded(now) and waiter.patience < self._overload_seconds:
            if wait <= _SOON_SECONDS:
                return False
        elif self._rate.is_settled and wait > waiter.patience:
            self._overload_seconds = wait
        else:
            return False
        self._refused_at = now
        return True

    def _shed(self, now: float) -> None:
        """Refuse the waiting commands that would be refused if they came now."""
        ahead_bytes = 0
        for turn, waiter in list(self._waiting.items()):
            if self._refuses(waiter, ahead_bytes, now):
                self._decide(False, turn)
            else:
                ahead_bytes += waiter.size

    def _refusal(self) -> OverloadedError:
        return OverloadedError(
            "more commands arrive than the cluster stores, which is about"
            f" {self._rate.bytes_a_second / 1024:,.0f} KiB a second from here. This command was not"
            " sent; try again later"
        )
