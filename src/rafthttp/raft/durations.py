"""Durations as users write them: a number of seconds, or a `timedelta`."""

from __future__ import annotations

from datetime import timedelta
from typing import SupportsFloat, TypeAlias

Duration: TypeAlias = float | timedelta


def seconds_of(value: object, name: str) -> float:
    """Return a duration in seconds.

    Args:
        value: what the user gave.
        name: of the argument, for the error.

    Raises:
        TypeError: it is neither a number nor a `timedelta`.
    """
    if isinstance(value, float | int):
        return value
    if isinstance(value, timedelta):
        return value.total_seconds()
    if isinstance(value, SupportsFloat):  # a `Decimal`, a `Fraction` or a number of numpy
        return float(value)
    raise TypeError(f"{name} is {value!r:.100}; it must be a number of seconds, or a timedelta")
