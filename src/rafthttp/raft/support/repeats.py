"""Decide when a problem that is noticed again and again is worth another line in the log."""

from __future__ import annotations

import asyncio
import re
from typing import Final

_PROMPT_LINES_MAX: Final = 5
"""An operator who tries one remedy after the other sees so many causes without delay."""

_PAUSE_SECONDS: Final = 60.0
"""The least time between two lines after these."""

_REMINDER_SECONDS: Final = 600.0
"""Between two lines about a cause that stays."""

# Quoted text comes from other programs, and may have the time or the number of a request.
_VARYING: Final = re.compile(r'"(?:[^"\\]|\\.)*"|after \d+ attempts|(?:within|for) [\d.e-]+ s')


class Repeats:
    """The log lines about one problem: one for each change of its cause, and rare reminders.

    Args:
        patience: Seconds that the problem must last before the first line, and that another cause
            must last before the next one.
    """

    def __init__(self, patience: float = 0.0) -> None:
        self._patience = patience
        self._cause: str | None = None
        self._since = 0.0
        self._logged: str | None = None
        self._logged_at = 0.0
        self._lines = 0

    def is_due(self, text: str) -> bool:
        """Note that the problem still exists; return whether to log this text now."""
        now = asyncio.get_running_loop().time()
        cause = _VARYING.sub("", text)
        if self._cause is None or (self._lines and cause != self._cause):
            self._since = now
        self._cause = cause
        quiet = now - self._logged_at
        is_news = cause != self._logged and now - self._since >= self._patience
        if is_news and self._lines >= _PROMPT_LINES_MAX:
            is_news = quiet >= _PAUSE_SECONDS
        if not is_news and not (self._lines and quiet >= _REMINDER_SECONDS):
            return False
        self._logged, self._logged_at = cause, now
        self._lines += 1
        return True
