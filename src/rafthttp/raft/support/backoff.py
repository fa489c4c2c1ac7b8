"""The length of a pause that grows with each failed attempt.

There is no clock and no randomness here, because the consensus core uses it, too. The caller
counts the attempts, adds jitter, and waits.
"""

from __future__ import annotations

from typing import Final, TypeVar

_Time = TypeVar("_Time", int, float)

_DOUBLINGS_MAX: Final = 64
"""Enough to reach any limit. After 1024 of them, a float would overflow."""


def backoff(first: _Time, longest: _Time, earlier_pauses: int) -> _Time:
    """Return `first`, doubled for each earlier pause, and at most `longest`."""
    return min(first * (1 << min(earlier_pauses, _DOUBLINGS_MAX)), longest)
