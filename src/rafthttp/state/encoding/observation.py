"""Let a fixture of pytest see which commands its test calls.

A node looks for observers when it prepares its commands, so its usual path has no check for them.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Mapping
from contextlib import contextmanager
from typing import Any, Final, TypeAlias

Observer: TypeAlias = Callable[[Any, Callable[..., Any], tuple[Any, ...], Mapping[str, Any]], None]
"""Gets the class, the function and the arguments of a command that is about to run."""

_observers: Final[list[Observer]] = []


@contextmanager
def observed_by(observer: Observer) -> Iterator[None]:
    """Report plain calls of commands, and the commands of the nodes that start in this block."""
    _observers.append(observer)
    try:
        yield
    finally:
        _observers.remove(observer)


def report(
    machine: type, function: Callable[..., Any], args: tuple[Any, ...], kwargs: Mapping[str, Any]
) -> None:
    """Report a command that is about to run."""
    for observer in _observers:
        observer(machine, function, args, kwargs)


def reporting(
    run: Callable[..., Any], machine: type, function: Callable[..., Any], names: Collection[str]
) -> Callable[..., Any]:
    """Return `run`, which takes a command's arguments by position, with a report if one is due."""
    if not _observers or str(function.__module__).startswith("rafthttp."):
        return run

    def report_and_run(*values: Any) -> Any:
        report(machine, function, (), dict(zip(names, values, strict=False)))
        return run(*values)

    return report_and_run
