"""Durations as users write them: a number of seconds, or a `timedelta`."""

from __future__ import annotations

from dataclasses import fields
from datetime import timedelta
from typing import TYPE_CHECKING, Any, SupportsFloat, TypeAlias

Duration: TypeAlias = float | timedelta

# The types of the fields of a dataclass that calls `convert_fields`. Type checkers take a field's
# argument from `__set__` and its attribute from `__get__`. At run time the field is a plain float.
if TYPE_CHECKING:

    class Seconds:
        """A field that is given as a number of seconds or a `timedelta`, and read as seconds."""

        def __init__(self, default: float) -> None: ...
        def __get__(self, instance: object, owner: object) -> float: ...
        def __set__(self, instance: object, value: Duration) -> None: ...

    class SecondsOrNone:
        """The same for a field that may be None."""

        def __get__(self, instance: object, owner: object) -> float | None: ...
        def __set__(self, instance: object, value: Duration | None) -> None: ...

else:
    Seconds = float
    SecondsOrNone = float | None


def seconds_of(value: object, name: str) -> float:
    """Return a duration in seconds.

    Args:
        value: what the user gave.
        name: of the argument, for the error.

    Raises:
        TypeError: it is neither a number nor a `timedelta`.
    """
    if isinstance(value, (float, int)):
        return value
    if isinstance(value, timedelta):
        return value.total_seconds()
    if isinstance(value, SupportsFloat):  # a `Decimal`, a `Fraction` or a number of numpy
        return float(value)
    raise TypeError(f"{name} is {value!r:.100}; it must be a number of seconds, or a timedelta")


def convert_fields(settings: Any) -> None:
    """Replace each `timedelta` in the `Seconds` fields of a frozen dataclass with its seconds.

    Other values stay, so that the class's own check reports the wrong ones.
    """
    for field in fields(settings):
        value = getattr(settings, field.name)
        if isinstance(value, timedelta) and str(field.type).startswith("Seconds"):
            object.__setattr__(settings, field.name, value.total_seconds())
