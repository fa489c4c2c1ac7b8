"""Let a fixture of pytest see which commands its test calls, and what happens to the state.

A node looks for watchers when it prepares its commands, so its usual path has no check for them.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager
from typing import Any, Final, Protocol


class Watcher(Protocol):
    """Is told when a `StateMachine` may change. No method may raise."""

    def around_replacement(self, fsm: Any) -> AbstractContextManager[None]:
        """Return the block in which a `TypedFSM` restores a snapshot or applies an activation."""

    def before_command(self, machine: Any) -> None:
        """Note that a node is about to run a command."""

    def after_command(self, machine: Any, name: str) -> None:
        """Note that the command has returned or raised."""

    def before_read(self, machine: Any) -> None:
        """Note that a query or the caller of `Node.read` is about to get the state."""

    def after_stop(self, machine: Any) -> None:
        """Note that the node of this state has stopped."""

    def note_plain_task(self, machine: Any, task: str) -> None:
        """Note that a command has enqueued a task without a node, as in a unit test."""


watchers: Final[list[Watcher]] = []
"""It is empty outside tests."""


@contextmanager
def watched_by(watcher: Watcher) -> Iterator[None]:
    """Report what happens to the states of the nodes that start in this block."""
    watchers.append(watcher)
    try:
        yield
    finally:
        watchers.remove(watcher)


@contextmanager
def replacing_state(fsm: Any) -> Iterator[None]:
    """Mark a restore or an activation, in which a `TypedFSM` prepares its commands again."""
    with ExitStack() as stack:
        for watcher in watchers:
            stack.enter_context(watcher.around_replacement(fsm))
        yield


def report_stop(machine: Any) -> None:
    """Tell the watchers that the node of this state has stopped."""
    for watcher in watchers:
        watcher.after_stop(machine)


def reporting(
    run: Callable[..., Any], machine: Any, function: Callable[..., Any], names: Collection[str]
) -> Callable[..., Any]:
    """Return `run`, which takes a command's arguments by position, with reports if they are due."""
    if not watchers:
        return run

    def report_and_run(*values: Any) -> Any:
        present = tuple(watchers)
        for watcher in present:
            watcher.before_command(machine)
        try:
            return run(*values)
        finally:
            for watcher in present:
                watcher.after_command(machine, function.__name__)

    return report_and_run
