"""A log that a misbehaving peer cannot fill.

A peer may cause the same problem many times a second, for days. Each kind of message is logged at
most `LINES_MAX` times in `PERIOD_SECONDS`; the last of these lines says that others are left out.
"""

from __future__ import annotations

import logging
import time
from collections.abc import Callable
from typing import Final

# Enough to see several peers fail at once, and at most 14,400 lines a day for each kind of message.
LINES_MAX: Final = 10
PERIOD_SECONDS: Final = 60.0


class BoundedLog:
    """Writes warnings to `logger`.

    Args:
        logger: Where the lines go.
        clock: Returns the time in seconds.
        lines_max: So many lines of each kind are logged in a period.
        level: The lines have this level.
    """

    def __init__(
        self,
        logger: logging.Logger,
        clock: Callable[[], float] = time.monotonic,
        *,
        lines_max: int = LINES_MAX,
        level: int = logging.WARNING,
    ) -> None:
        self._logger = logger
        self._clock = clock
        self._lines_max = lines_max
        self._level = level
        # By message, when its period began and how often it was logged since. The program has a
        # few messages, so this has a few entries.
        self._periods: dict[str, tuple[float, int]] = {}

    def warning(self, message: str, *args: object, exc_info: bool = False) -> None:
        """Log a warning, unless this message was logged too often in this period.

        Args:
            message: A constant with `%s` for each of `args`, as for `logging`.
            args: What differs from line to line.
            exc_info: Whether to add the traceback of the exception that is being handled.
        """
        now = self._clock()
        began, lines = self._periods.get(message, (now, 0))
        if now - began >= PERIOD_SECONDS:
            began, lines = now, 0
        lines += 1
        self._periods[message] = began, lines
        if lines > self._lines_max:
            return
        if lines == self._lines_max:
            left = began + PERIOD_SECONDS - now
            message += f" (More warnings of this kind are left out for {left:.0f} s.)"
        self._logger.log(self._level, message, *args, exc_info=exc_info, stacklevel=2)
