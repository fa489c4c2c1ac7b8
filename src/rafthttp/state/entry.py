"""`Entry`: what a command may know of its place in the log."""

from __future__ import annotations

import random
from datetime import UTC, datetime, timedelta
from functools import cached_property
from typing import Final

_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)


class Entry:
    """The log entry of the command that runs now. It is the same on every copy of the state.

    A query has one, too, with the index of the last command and the present time.

    Args:
        index: position in the log. It is higher for each later command.
        time_ns: time at which the leader appended the entry, in nanoseconds since 1970.
        version: version whose rules apply (`StateMachine.version`).
    """

    def __init__(self, index: int, time_ns: int, version: int) -> None:
        self.index = index
        self.version = version
        self._time_ns = time_ns

    @cached_property
    def time(self) -> datetime:
        """Time at which the leader appended the entry, in UTC.

        It can go back a little when another member begins to lead, as clocks differ.
        """
        return _EPOCH + timedelta(microseconds=self._time_ns // 1000)

    @cached_property
    def random(self) -> random.Random:
        """Random numbers that are the same on every copy. Anybody can predict them."""
        return random.Random(self.index)  # noqa: S311 - all copies must have the same
