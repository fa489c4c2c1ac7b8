"""Keep a `sentinel` like the only member of an enum.

Tables and descriptions list classes, and all sentinels share one. So each gets a class of its own,
with its name. A release then adds, renames or removes a sentinel as it does any other class.
"""

from functools import cache
from typing import Any

from rafthttp.state.values.library import Value


class SentinelClass(type):
    """The type of the classes that stand for sentinels."""

    value: Any

    def __instancecheck__(cls, instance: Any) -> bool:
        return instance is cls.value


@cache
def class_of_sentinel(value: Any) -> SentinelClass:
    """Return the class that stands for a sentinel."""
    return SentinelClass(value.__name__, (), {"value": value, "__module__": __name__})


def sentinel_layout(kind: SentinelClass) -> Value:
    """Return the layout of a sentinel, which has nothing but its name."""
    return Value("", lambda _: (), lambda: kind.value)
