"""`SeenTasks`: the names of the tasks that a node's queues have had, and of those that can run."""

from __future__ import annotations

from typing import Final

from rafthttp.features.queues.arguments import QUEUE_PREFIX
from rafthttp.features.queues.state import QueueState

_QUEUES_MAX: Final = 200
"""A state with more queues is not looked at after each command."""


class SeenTasks:
    """Looks at the queues of one copy during one test.

    Attributes:
        enqueued: the tasks that have had a message.
        served: the tasks that have had a consumer, which need not be a task of a node.
    """

    def __init__(self, state: QueueState) -> None:
        self.enqueued: set[str] = set()
        self.served: set[str] = set()
        self._state = state

    def after_command(self) -> None:
        """Look at the queues, unless that would slow the test down."""
        if len(self._state.message_queues) <= _QUEUES_MAX:
            self.look()
        else:
            self.enqueued.clear()  # a consumer could take these tasks unseen

    def look(self) -> None:
        """Note the tasks that have a message or a consumer now."""
        for name, queue in list(self._state.message_queues.items()):
            if not name.startswith(QUEUE_PREFIX):
                continue
            task = name.removeprefix(QUEUE_PREFIX)
            if queue.consumers or queue.done or queue.failures:
                self.served.add(task)
            elif queue.waiting or queue.delayed:
                self.enqueued.add(task)
