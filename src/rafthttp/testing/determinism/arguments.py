"""`Shape`: as much of a command's argument as decides whether a fallback or a factory is used.

It is taken while the test runs. So it keeps no object of the test alive, and calls none.
"""

from __future__ import annotations

import inspect
from collections.abc import Hashable
from contextlib import suppress
from typing import Any, Final, NamedTuple

from rafthttp.testing.determinism.records import fields_of
from rafthttp.testing.determinism.values import ANY, CONSTANTS, Value

_DEPTH_MAX: Final = 3
_KEYS_MAX: Final = 50
"""A larger dictionary holds data, and not the fields of an object."""
_PARTS_MAX: Final = 1000
"""Of one argument, at its deepest level. The parts of a part share its allowance."""


class Shape(NamedTuple):
    """An argument's class, whether it is empty, and the shapes of its fields, keys or items."""

    kind: Any
    is_empty: bool = False
    parts: tuple[tuple[Hashable, Shape], ...] = ()
    has_all_parts: bool = False

    def as_value(self) -> Value:
        """Return a new `Value` with this shape."""
        value = Value(kind=self.kind, is_given=True, has_all_parts=self.has_all_parts)
        value.parts = {key: shape.as_value() for key, shape in self.parts}
        if self.is_empty and self.kind in CONSTANTS:
            value.known = self.kind()
        return value


def shape_of(argument: Any, depth: int = 0, parts_max: int = _PARTS_MAX) -> Shape:
    """Return the shape of an argument."""
    kind: Any = type(argument)
    if kind in CONSTANTS:
        return Shape(kind, is_empty=not argument)
    if depth == _DEPTH_MAX:
        return Shape(kind)
    if kind in (list, tuple) and argument:
        return Shape(kind, parts=((ANY, shape_of(argument[0], depth + 1, parts_max)),))
    if kind is dict and len(argument) <= _KEYS_MAX:
        parts = {key: part for key, part in argument.items() if type(key) is str}
        has_all_parts = len(parts) == len(argument)
    else:
        parts = {field.name: _attribute(argument, field.name) for field in fields_of(kind)}
        has_all_parts = bool(parts)
    if len(parts) > parts_max:
        return Shape(kind)
    share = parts_max // max(len(parts), 1)
    shapes = tuple((key, shape_of(part, depth + 1, share)) for key, part in parts.items())
    return Shape(kind, parts=shapes, has_all_parts=has_all_parts)


def _attribute(holder: object, name: str) -> object:
    found = inspect.getattr_static(holder, name, None)
    if inspect.ismemberdescriptor(found):
        with suppress(AttributeError):  # the slot is empty
            return found.__get__(holder)
    return found
