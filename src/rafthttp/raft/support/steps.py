"""Do long work on a thread in short steps, between which the event loop can run.

A loop in C, or in a module that mypyc has compiled, keeps Python's global lock until it ends. So
does the freeing of a large value. Code that handles a whole state therefore takes its values from
`steps`, or counts them with `spend`. This module must not be compiled.

Python itself takes the lock from a busy thread after 5 ms. The event loop would wait that long
after each of its system calls, so a busy thread also sleeps for a moment in each millisecond.
"""

from __future__ import annotations

import threading
from collections import OrderedDict, deque
from collections.abc import Iterable, Iterator
from gc import get_referents
from itertools import chain, compress, islice, repeat
from operator import eq
from sys import getrefcount
from time import perf_counter, sleep
from types import NoneType
from typing import Any, Final, TypeVar

_T = TypeVar("_T")

_VALUES_MAX: Final = 1000
"""Values in one step, which takes between some microseconds and some milliseconds."""
_RUN_SECONDS: Final = 0.001
_SLEEP_SECONDS: Final = 20e-6
"""Long enough for the kernel to wake a thread that waits for the lock."""

SCALARS: Final = frozenset({NoneType, bool, int, float, str, bytes})
"""The classes whose objects hold no others."""
_CONTAINERS: Final = (list, dict, deque, set, tuple)
_ITEMS_PER_VALUE: Final = 8
"""A step of `free` opens containers with at most so many items for each value of a step."""

# All threads share these, as they share the lock. A race only moves a pause.
_spent = 0
_paused_at = 0.0


def spend(count: int) -> None:
    """Count the work for so many values, and pause at the end of a step."""
    global _spent  # noqa: PLW0603
    _spent += count
    if _spent >= _VALUES_MAX:
        _spent = 0
        _pause()


def _pause() -> None:
    global _paused_at  # noqa: PLW0603
    if perf_counter() - _paused_at > _RUN_SECONDS:
        if _has_other_threads():
            sleep(_SLEEP_SECONDS)
        _paused_at = perf_counter()


def _has_other_threads() -> bool:
    """Return whether any thread could wait for the lock. In a forked process none does."""
    return threading.active_count() > 1


def steps(values: Iterable[_T]) -> Iterator[list[_T]]:
    """Yield values in short lists."""
    rest = iter(values)
    while some := list(islice(rest, _VALUES_MAX)):
        spend(len(some))
        yield some


def paced(values: Iterable[_T]) -> Iterable[_T]:
    """Return the same values for one pass, which pauses between steps."""
    if type(values) is list and len(values) <= _VALUES_MAX:
        spend(len(values))
        return values
    return chain.from_iterable(steps(values))


def listed(values: Iterable[_T]) -> list[_T]:
    """Return `list(values)`."""
    rest = iter(values)
    made = list(islice(rest, _VALUES_MAX))
    spend(len(made))
    if len(made) == _VALUES_MAX:
        for some in steps(rest):
            made += some
    return made


def clear(*lists: list[Any]) -> None:
    """Empty lists whose items are small, or are held by something else."""
    for items in lists:
        while items:
            spend(min(len(items), _VALUES_MAX))
            del items[-_VALUES_MAX:]


def free(garbage: list[Any]) -> None:
    """Empty a list, and free what only this list holds, however it is nested.

    An object that something else refers to stays as it is. Cycles are left to the collector.
    """
    if not _has_other_threads():
        garbage.clear()
    count = _VALUES_MAX
    while garbage:
        some = garbage[-count:]
        del garbage[-count:]
        spend(len(some))
        own = _take_unshared(some)
        size = sum(map(len, _of_classes(own, _CONTAINERS)))
        if size <= _VALUES_MAX * _ITEMS_PER_VALUE:
            garbage += get_referents(*own)  # the parts outlive their objects, until a later step
            spend(size)
            count = min(count * 2, _VALUES_MAX)
        elif len(own) > 1:
            garbage += own
            count = max(len(own) // 8, 1)
        else:
            garbage += _take_some(own[0])
            count = _VALUES_MAX
        own.clear()


def _take_unshared(values: list[Any]) -> list[Any]:
    """Empty a list, and return those of its objects that nothing else refers to, except scalars."""
    if not SCALARS.isdisjoint(map(type, values)):
        values[:] = [one for one in values if type(one) not in SCALARS]
    distinct = dict(zip(map(id, values), values, strict=True))
    values.clear()
    distinct[0] = object()  # its reference count is that of an unshared object
    counts = list(map(getrefcount, distinct.values()))
    return list(compress(distinct.values(), map(eq, counts, repeat(counts.pop()))))


def _of_classes(values: list[Any], bases: tuple[type, ...]) -> Iterable[Any]:
    kinds = {kind for kind in set(map(type, values)) if issubclass(kind, bases)}
    return compress(values, map(kinds.__contains__, map(type, values))) if kinds else ()


def _take_some(container: Any) -> list[Any]:
    """Remove some items of a large container. Return what remains, and then the items and keys."""
    if isinstance(container, tuple):
        return [listed(container)]
    if isinstance(container, dict):
        pop: Any = OrderedDict.popitem if isinstance(container, OrderedDict) else dict.popitem
        return [container, *chain.from_iterable(map(pop, repeat(container, _VALUES_MAX // 2)))]
    if isinstance(container, list):
        some = container[-_VALUES_MAX:]
        del container[-_VALUES_MAX:]
        return [container, *some]
    return [container, *map(type(container).pop, repeat(container, _VALUES_MAX))]
