"""`MistakeSummary`: the plugin that names changes outside commands, and undeclared tasks."""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import contextmanager
from difflib import get_close_matches
from pathlib import Path

from rafthttp.state.encoding.observation import watched_by
from rafthttp.testing.mistakes.watch import NodeWatch, list_declared_tasks
from rafthttp.testing.summary_section import SummarySection


class MistakeSummary(SummarySection):
    """Has one line for each field and task, however many tests show the mistake."""

    plugin_name = "rafthttp-mistakes"
    title = "mistakes that would show in a cluster"

    def __init__(self, root: Path) -> None:
        super().__init__(root)
        self._tests_by_field: dict[str, list[str]] = {}
        self._last_commands: dict[str, str] = {}
        """By field, the command before the change in the first of those tests."""
        self._tests_by_task: dict[str, list[str]] = {}
        self._served_tasks: set[str] = set()

    @contextmanager
    def watching(self) -> Iterator[None]:
        """Follow the nodes of one test."""
        test = os.environ.get("PYTEST_CURRENT_TEST", "").rpartition(" ")[0] or "a test"
        watch = NodeWatch()
        with watched_by(watch):
            yield
            watch.finish()  # in the block, because a node that still runs must report its commands
        self._add_findings(test, watch)

    def _add_findings(self, test: str, watch: NodeWatch) -> None:
        for label, last_command in dict(watch.changed_fields).items():
            self._tests_by_field.setdefault(label, []).append(test)
            self._last_commands.setdefault(label, last_command)
        for task in watch.enqueued_tasks:
            self._tests_by_task.setdefault(task, []).append(test)
        self._served_tasks |= watch.served_tasks

    def find_lines(self) -> list[str]:
        """Return a sentence for each changed field, and for each task that no test could run."""
        served = self._served_tasks | list_declared_tasks()
        lines = [self._describe_change(label) for label in sorted(self._tests_by_field)]
        undeclared = sorted(self._tests_by_task.keys() - served)
        return lines + [self._describe_task(task, served) for task in undeclared]

    def _describe_change(self, label: str) -> str:
        command = self._last_commands[label]
        when = f", after {command}" if command else ""
        return (
            f"{_name_tests(self._tests_by_field[label])}: {label} was changed outside a"
            f" command{when}. In a cluster, that changes only one copy. Make the change in a"
            " @command, or change a copy of the value"
        )

    def _describe_task(self, task: str, served: set[str]) -> str:
        nearest = get_close_matches(task, sorted(served), n=1)
        advice = "Declare it with @node.task, or import the module that does"
        if nearest:
            advice = f"Did you mean {nearest[0]!r}?"
        return (
            f"{_name_tests(self._tests_by_task[task])}: the task {task!r} was enqueued, but no node"
            f" declares it, so it never runs. {advice}"
        )


def _name_tests(tests: list[str]) -> str:
    return tests[0] if len(tests) == 1 else f"{tests[0]} (and {len(tests) - 1} more)"
