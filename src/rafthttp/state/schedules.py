"""When the runs of a job are due. All processes calculate the same times from their own clocks."""

from __future__ import annotations

import math
from datetime import UTC, datetime
from typing import Final, Protocol

from cronsim import CronSim, CronSimError

from rafthttp.raft.errors import ConfigError

EVERY_SECONDS_MIN: Final = 1.0
"""The shortest interval. A run needs several log entries, and clocks differ by milliseconds."""


class Schedule(Protocol):
    """Times in milliseconds since 1970, which identify the runs of a job."""

    def latest(self, now: float) -> int:
        """Return the last time until `now`, in seconds since 1970, at which a run was due."""
        ...

    def following(self, now: float) -> float:
        """Return the first time after `now` at which a run is due, in seconds since 1970."""
        ...


class Once:
    """One run in the life of the cluster, which is due from the beginning."""

    def __str__(self) -> str:
        return "once"

    def latest(self, now: float) -> int:
        """See `Schedule`."""
        del now
        return 0

    def following(self, now: float) -> float:
        """See `Schedule`."""
        del now
        return math.inf


class Every:
    """Runs at equal intervals, counted from 1970: each minute begins with a run for 60 seconds.

    Raises:
        ConfigError: the interval is too short.
    """

    def __init__(self, seconds: float) -> None:
        if not EVERY_SECONDS_MIN <= seconds < math.inf:
            raise ConfigError(f"every is {seconds}; it must be at least {EVERY_SECONDS_MIN:g}")
        self._interval = round(seconds * 1000)

    def __str__(self) -> str:
        return f"every {self._interval / 1000:.15g} s"

    def latest(self, now: float) -> int:
        """See `Schedule`."""
        return int(now * 1000) // self._interval * self._interval

    def following(self, now: float) -> float:
        """See `Schedule`."""
        return (self.latest(now) + self._interval) / 1000


class Cron:
    """Runs at the times of a cron expression, in UTC.

    Raises:
        ConfigError: it is no cron expression, or no time ever matches it.
    """

    def __init__(self, expression: str) -> None:
        self._expression = expression
        try:
            next(CronSim(expression, datetime.now(UTC), reverse=True))
            next(CronSim(expression, datetime.now(UTC)))
        except (CronSimError, StopIteration) as error:
            reason = str(error) or "no time matches it"
            raise ConfigError(f"cron is {expression!r}, which is no schedule: {reason}") from None

    def __str__(self) -> str:
        return self._expression

    def latest(self, now: float) -> int:
        """See `Schedule`."""
        # Going back begins before the given time, which may itself be due.
        just_after = datetime.fromtimestamp(math.floor(now) + 1, UTC)
        return round(next(CronSim(self._expression, just_after, reverse=True)).timestamp() * 1000)

    def following(self, now: float) -> float:
        """See `Schedule`."""
        return next(CronSim(self._expression, datetime.fromtimestamp(now, UTC))).timestamp()
