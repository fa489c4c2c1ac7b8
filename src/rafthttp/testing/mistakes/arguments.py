"""`SeenArguments`: finds the calls of `self.enqueue` whose messages a worker would refuse."""

import warnings
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from typing import Any

from rafthttp.features.queues.arguments import TaskSignature, build_command_put
from rafthttp.features.queues.declared_tasks import list_tasks
from rafthttp.features.queues.task_versions import Age, add_age
from rafthttp.state.machine import StateMachine
from rafthttp.state.values.table import ClassTable


class SeenArguments:
    """Keeps messages until the test ends, as reading may run code that no command may run."""

    def __init__(self) -> None:
        self._messages: set[tuple[TaskSignature, bytes, ClassTable]] = set()

    def note(
        self, machine: StateMachine, task: str, args: Sequence[Any], kwargs: Mapping[str, Any]
    ) -> None:
        """Note a call of `self.enqueue`, if this process declares its task."""
        table = machine._definition.table
        for signature in list_tasks(type(machine)):
            if signature.name == task:
                with suppress(TypeError):  # without a node, a test may pass a mock
                    body = build_command_put(table, task, args, kwargs, 0, None, 0, None).body
                    body = add_age(body, Age(type(machine).version, is_exact=True))
                    self._messages.add((signature, body, table))

    def describe_refused(self) -> Iterator[str]:
        """Forget the messages, and yield a sentence for each that does not fit its task."""
        while self._messages:
            signature, body, table = self._messages.pop()
            try:
                with warnings.catch_warnings(action="ignore"):  # they are the worker's to give
                    signature.read(body, table)
            except (TypeError, NameError) as error:
                yield (
                    f"a command has enqueued the task {signature.name!r} with arguments that its"
                    f" worker refuses, so it never runs: {error}"
                )
