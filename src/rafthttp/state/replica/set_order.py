"""Let sets iterate backwards, so that a trial finds a migration that depends on their order.

The order of a set of texts depends on a seed that each process draws at its start. Forks share it,
and two seeds give a small set the same order half of the time.
"""

from __future__ import annotations

import ctypes
import sys
from collections.abc import Generator, Iterator
from contextlib import contextmanager
from typing import Any, Final

_PY_TP_ITER: Final = 62
"""The number of the slot `tp_iter`, in Python's stable ABI."""
_TYPE_WORDS: Final = 40
"""A type object has that slot within so many pointers from its beginning."""

_IterFunction: Final = ctypes.PYFUNCTYPE(ctypes.py_object, ctypes.py_object)
_PLAIN_ITERATORS: Final[dict[type, Any]] = {set: set.__iter__, frozenset: frozenset.__iter__}


class SetReversal:
    """Reverses the order of all sets in this process, for some blocks. Only CPython can do that.

    Python's own shortcuts, as in `dict.fromkeys`, keep the order. Another process shows those.

    Attributes:
        has_reversed: whether a block has seen a set in another order than it would have.
    """

    def __init__(self) -> None:
        self.has_reversed = False
        self._function = _IterFunction(self._iterate)

    def _iterate(self, values: Any) -> Iterator[Any]:
        items: list[object] = list(
            _PLAIN_ITERATORS[set if isinstance(values, set) else frozenset](values)
        )
        if len(items) < 2 or all(type(item) is int for item in items):  # their hashes have no seed
            return iter(items)
        self.has_reversed = True
        return reversed(items)

    @contextmanager
    def block(self) -> Generator[None]:
        """Let sets iterate backwards."""
        slots = [_find_iter_slot(kind) for kind in _PLAIN_ITERATORS] if _is_cpython() else []
        plain = [slot.value for slot in slots]
        for slot in slots:
            slot.value = ctypes.cast(self._function, ctypes.c_void_p).value
        try:
            yield
        finally:
            for slot, function in zip(slots, plain, strict=True):
                slot.value = function


def _is_cpython() -> bool:
    return sys.implementation.name == "cpython"


def _find_iter_slot(kind: type) -> ctypes.c_void_p:
    get_slot = ctypes.PYFUNCTYPE(ctypes.c_void_p, ctypes.py_object, ctypes.c_int)
    function = get_slot(("PyType_GetSlot", ctypes.pythonapi))(kind, _PY_TP_ITER)
    position = list((ctypes.c_void_p * _TYPE_WORDS).from_address(id(kind))).index(function)
    return ctypes.c_void_p.from_address(id(kind) + position * ctypes.sizeof(ctypes.c_void_p))
