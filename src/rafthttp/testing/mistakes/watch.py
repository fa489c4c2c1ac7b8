"""`NodeWatch`: follows the nodes of one test, and collects their mistakes."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, NamedTuple

from rafthttp.features.queues.declared_tasks import list_tasks
from rafthttp.host.place.origin import all_nodes
from rafthttp.state.machine import StateMachine
from rafthttp.state.replica.fsm import TypedFSM
from rafthttp.testing.mistakes.changes import OutsideChanges
from rafthttp.testing.mistakes.tasks import SeenTasks


class ChangedField(NamedTuple):
    """A field that was changed outside a command, as `Shop.stock`, and the command before that."""

    label: str
    last_command: str


class _Copy(NamedTuple):
    node: Any
    """Keeps the node's tasks alive until it stops."""
    changes: OutsideChanges
    tasks: SeenTasks


def list_declared_tasks() -> set[str]:
    """Return the names of the tasks that the nodes of this process declare."""
    return {
        task.name for node in all_nodes() for task in list_tasks(type(node.process.given.state))
    }


class NodeWatch:
    """Implements `Watcher`.

    It follows a copy from a restore or an activation on, which each start in memory has. Only the
    commands that are prepared then report to it. A node that ran before the test is left out.

    Attributes:
        changed_fields: is complete after `finish`, as are the others.
        enqueued_tasks: the names of the tasks that the test has enqueued.
        served_tasks: the names of the tasks that were declared or had a consumer.
    """

    def __init__(self) -> None:
        self.changed_fields: list[ChangedField] = []
        self.enqueued_tasks: set[str] = set()
        self.served_tasks: set[str] = set()
        self._copies: dict[int, _Copy] = {}
        """By the id of the application's state."""
        self._tasks: dict[int, SeenTasks] = {}
        """By the id of the library's state."""
        self._plain_tasks: set[tuple[type, str]] = set()

    @contextmanager
    def around_replacement(self, fsm: TypedFSM[Any]) -> Iterator[None]:
        """Let a restore or an activation change the state (`Watcher.around_replacement`)."""
        copy = self._copies.get(id(fsm.application)) or self._add_copy(fsm)
        if copy is None:
            yield
            return
        copy.tasks.look()
        copy.changes.begin_change()
        try:
            yield
        finally:
            copy.changes.end_change("")

    def _add_copy(self, fsm: Any) -> _Copy | None:
        """Begin to follow a copy, if it is a node's. A trial or a simulation has other copies."""
        for node in all_nodes():
            if node.process.given.state is fsm.application:
                copy = _Copy(node, OutsideChanges(fsm), SeenTasks(fsm.cluster))
                self._copies[id(fsm.application)] = copy
                self._tasks[id(fsm.cluster)] = copy.tasks
                return copy
        return None

    def before_command(self, machine: StateMachine) -> None:
        """Compare the state (`Watcher.before_command`)."""
        if copy := self._copies.get(id(machine)):
            copy.changes.begin_change()

    def after_command(self, machine: StateMachine, name: str) -> None:
        """Note the state and the queues (`Watcher.after_command`)."""
        if copy := self._copies.get(id(machine)):
            copy.changes.end_change(f"{type(machine).__name__}.{name}")
            copy.tasks.after_command()
        elif tasks := self._tasks.get(id(machine)):
            tasks.after_command()

    def before_read(self, machine: StateMachine) -> None:
        """Note the state (`Watcher.before_read`)."""
        if copy := self._copies.get(id(machine)):
            copy.changes.before_read()

    def after_stop(self, machine: StateMachine) -> None:
        """Take the last look, and let go of the node: a test may expect it to be freed."""
        if copy := self._copies.pop(id(machine), None):
            self._tasks = {key: seen for key, seen in self._tasks.items() if seen is not copy.tasks}
            self._collect(copy)

    def note_plain_task(self, machine: StateMachine, task: str) -> None:
        """Note a task of a state machine without a node (`Watcher.note_plain_task`)."""
        if type(task) is str:
            self._plain_tasks.add((type(machine), task))

    def finish(self) -> None:
        """Take the last look at the nodes that still run."""
        self.served_tasks |= list_declared_tasks()
        for copy in list(self._copies.values()):
            self._collect(copy)
        for machine, task in list(self._plain_tasks):
            if list_tasks(machine):  # otherwise the test may not have imported the node's module
                self.enqueued_tasks.add(task)

    def _collect(self, copy: _Copy) -> None:
        copy.changes.compare()
        copy.tasks.look()
        machine = type(copy.node.process.given.state)
        for name, last_command in list(copy.changes.found.items()):
            self.changed_fields.append(ChangedField(f"{machine.__name__}.{name}", last_command))
        self.enqueued_tasks |= copy.tasks.enqueued
        self.served_tasks |= copy.tasks.served | {task.name for task in list_tasks(machine)}
