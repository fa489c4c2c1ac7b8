"""Keep the descriptors of a state machine, such as `cached_property`, from storing in its instance.

A cache there would be on one copy only, and out of date after the next command.
"""

from __future__ import annotations

from collections.abc import Collection
from types import GetSetDescriptorType, MemberDescriptorType
from typing import Any, Final

_NEVER_STORE: Final = (classmethod, staticmethod, GetSetDescriptorType, MemberDescriptorType)


class Uncached:
    """Stands for a descriptor, and removes what a read of it has added to the instance."""

    def __init__(self, name: str, descriptor: Any) -> None:
        self._name, self._descriptor = name, descriptor
        self.__doc__ = descriptor.__doc__
        self.__isabstractmethod__ = getattr(descriptor, "__isabstractmethod__", False)
        # That of functools or of Django. Without a write, no other thread can find the value.
        is_known = type(descriptor).__name__ == "cached_property"
        self._compute = getattr(descriptor, "func", None) if is_known else None

    def __get__(self, machine: Any, owner: type | None = None) -> Any:
        if machine is None:
            return self._descriptor.__get__(None, owner)
        if self._compute is not None:
            return self._compute(machine)
        values, fields = vars(machine), machine._definition.fields
        kept = fields if len(values) == len(fields) else set(values)
        try:
            return self._descriptor.__get__(machine, owner)
        finally:
            if len(values) != len(kept):
                remove_attributes(machine, kept)

    def __set__(self, machine: Any, value: Any) -> None:
        if hasattr(self._descriptor, "__set__"):
            self._descriptor.__set__(machine, value)
        else:
            raise AttributeError(
                f"{self._name} of {type(machine).__name__} is computed at each read, and cannot be"
                " set: make it a field, so that all copies keep it"
            )

    def __delete__(self, machine: Any) -> None:
        if hasattr(self._descriptor, "__delete__"):  # or else it would only empty the cache
            self._descriptor.__delete__(machine)


def uncache(machine: type, base: type, annotated: Collection[str]) -> None:
    """Replace the descriptors that a state machine has from a class, or from itself."""
    for name, value in list(vars(base).items()):
        is_descriptor = hasattr(type(value), "__get__") and not callable(value)
        if not is_descriptor or isinstance(value, (*_NEVER_STORE, Uncached)) or name in annotated:
            continue
        if next(one for one in machine.__mro__ if name in vars(one)) is base:
            setattr(machine, name, Uncached(name, value))


def remove_attributes(machine: object, kept: Collection[str]) -> list[str]:
    """Remove all other attributes of an instance, and return their names."""
    values = vars(machine)
    names = [name for name in list(values) if name not in kept]
    for name in names:
        values.pop(name, None)
    return names
