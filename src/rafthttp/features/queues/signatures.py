"""The types in the overloads of `enqueue` and `subscribe`, which a node and the clients share.

A `ParamSpec` alone cannot describe `enqueue`. It allows no keyword of the method's own, and pyright
refuses it in `functools.partial`. So three overloads tie the first two positional arguments to the
task's parameters. A last one has the `ParamSpec`, for an argument whose type depends on its
parameter, such as `Box([])`.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable
from typing import Any, Concatenate, Literal, Never, TypeAlias, TypeVar

First = TypeVar("First")
Second = TypeVar("Second")
Value = TypeVar("Value")

TaskOfOne: TypeAlias = Callable[Concatenate[First, ...], Any] | str
TaskOfTwo: TypeAlias = Callable[Concatenate[First, Second, ...], Any] | str

_Container: TypeAlias = (
    list[Any] | dict[Any, Any] | set[Any] | frozenset[Any] | deque[Any] | tuple[Any, ...]
)

Argument: TypeAlias = Value | _Container | Literal[b""]
"""A container is not checked: `[1]` is a `list[float]` only for a checker that knows the parameter.
With a `Literal` in the union, mypy lets "a" be the value of a parameter `Literal["a"]`."""

BareContainer: TypeAlias = type[Iterable[Never]]
"""Matches `dict`, but not `dict[str, int]`. Strict pyright would report its items as unknown."""
