"""Measure and free what some objects refer to, without holding Python's global lock for long."""

from __future__ import annotations

import gc
import threading
from collections.abc import Iterable
from contextlib import suppress
from sys import getsizeof
from types import BuiltinFunctionType, FunctionType, MethodType, ModuleType
from typing import Any, Final

from rafthttp.raft.support.steps import SCALARS, free

_LARGE_SIZE_BYTES: Final = 1 << 20
"""About 2,000 pydantic models, or a dictionary with 30,000 numbers."""

_PROGRAM: Final = (type, ModuleType, FunctionType, BuiltinFunctionType, MethodType)


def is_large(roots: Iterable[object]) -> bool:
    """Return whether the objects and containers under `roots` take over a mebibyte.

    The search ends at that size, so its time is bounded. A number or text counts only by its place
    in a container, because a snapshot does not copy it.
    """
    pending, left = list(roots), _LARGE_SIZE_BYTES
    seen: set[int] = set()
    while pending:
        one = pending.pop()
        if type(one) in SCALARS or id(one) in seen or issubclass(type(one), _PROGRAM):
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
            threading.Thread(target=free, args=(roots,), name="rafthttp-free", daemon=True).start()
