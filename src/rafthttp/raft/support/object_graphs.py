"""Measure and free what some objects refer to, without holding Python's global lock for long."""

from __future__ import annotations

import gc
import threading
from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Callable, Iterable
from contextlib import suppress
from sys import getrefcount, getsizeof
from types import BuiltinFunctionType, FunctionType, MethodType, ModuleType, NoneType
from typing import Any, Final

_LARGE_SIZE_BYTES: Final = 1 << 20
"""About 2,000 pydantic models, or a dictionary with 30,000 numbers."""

_SCALARS: Final = frozenset({NoneType, bool, int, float, str, bytes})
_PROGRAM: Final = (type, ModuleType, FunctionType, BuiltinFunctionType, MethodType)
_STEP_ITEMS: Final = 1000
_POP: Final[dict[type, Callable[[Any], object]]] = {
    list: list.pop,
    set: set.pop,
    deque: deque.pop,
    dict: dict.popitem,
    defaultdict: dict.popitem,
    Counter: dict.popitem,
    OrderedDict: OrderedDict.popitem,
}


def is_large(roots: Iterable[object]) -> bool:
    """Return whether the objects and containers under `roots` take over a mebibyte.

    The search ends at that size, so its time is bounded. A number or text counts only by its place
    in a container, because a snapshot does not copy it.
    """
    pending, left = list(roots), _LARGE_SIZE_BYTES
    seen: set[int] = set()
    while pending:
        one = pending.pop()
        if type(one) in _SCALARS or id(one) in seen or issubclass(type(one), _PROGRAM):
            continue
        seen.add(id(one))
        left -= getsizeof(one, 0)
        if left < 0:
            return True
        pending += gc.get_referents(one)
    return False


def discard(roots: list[Any]) -> None:
    """Take over a list of objects that are no longer needed, and free them on a thread if large.

    Python frees a container with all its items in one step, during which no other thread runs.
    An object to which anything else refers stays as it is.
    """
    if is_large(roots):
        with suppress(RuntimeError):  # no thread can be started, so the caller frees them
            threading.Thread(target=_free, args=(roots,), name="rafthttp-free", daemon=True).start()


def _free(pending: list[Any]) -> None:
    while pending:
        step = _take_unshared(pending)
        while step:
            one = step.pop()
            pop = _POP.get(type(one))
            if pop is not None and len(one) > _STEP_ITEMS:
                pending.append(one)
                pending += [pop(one) for _ in range(_STEP_ITEMS)]
            else:
                pending += gc.get_referents(one)  # its parts outlive it, until their own step
            del one


def _take_unshared(pending: list[Any]) -> list[Any]:
    """Remove the last objects of a list, and return those to which nothing else refers."""
    taken = {id(one): one for one in pending[-_STEP_ITEMS:] if type(one) not in _SCALARS}
    del pending[-_STEP_ITEMS:]
    taken[0] = object()
    *counts, unshared = map(getrefcount, taken.values())
    return [one for one, count in zip(taken.values(), counts, strict=False) if count == unshared]
