"""`Summary`: the plugin that notes the commands of the tests, and reports on them at the end."""

from __future__ import annotations

import logging
import os
from collections import Counter
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Final, NamedTuple

from rafthttp.state.encoding import observation
from rafthttp.state.machine import StateMachine
from rafthttp.testing.determinism.arguments import Shape, shape_of
from rafthttp.testing.determinism.calls import Call
from rafthttp.testing.determinism.flow import find_causes
from rafthttp.testing.determinism.functions import Functions
from rafthttp.testing.summary_section import SummarySection

_log: Final = logging.getLogger("rafthttp.testing")

_CALLS_MAX: Final = 50
"""A test's further calls of one command are not looked at, so that `simulate` stays quick."""
_SHAPES_MAX: Final = 20
"""A command is followed for so many different kinds of arguments."""


class _Command(NamedTuple):
    machine: type[StateMachine]
    function: Callable[..., Any]


class _Arguments(NamedTuple):
    positional: tuple[Shape, ...]
    keywords: tuple[tuple[str, Shape], ...]

    def as_call(self) -> Call:
        positional = [shape.as_value() for shape in self.positional]
        keywords = {name: shape.as_value() for name, shape in self.keywords}
        return Call("", "", positional, keywords)


class Summary(SummarySection):
    """Names the commands that use a clock or a random source."""

    plugin_name = "rafthttp-determinism"
    title = "commands that would differ between members"

    def __init__(self, root: Path) -> None:
        super().__init__(root)
        self._arguments: dict[_Command, list[_Arguments]] = {}
        self._call_counts = Counter[_Command]()

    @contextmanager
    def observing(self) -> Iterator[None]:
        """Note the commands of one test."""
        self._call_counts.clear()
        with observation.observed_by(self._note):
            yield

    def _note(
        self,
        machine: type[StateMachine],
        function: Callable[..., Any],
        args: tuple[Any, ...],
        kwargs: Mapping[str, Any],
    ) -> None:
        command = _Command(machine, function)
        known = self._arguments.setdefault(command, [])
        self._call_counts[command] += 1
        if self._call_counts[command] > _CALLS_MAX or len(known) >= _SHAPES_MAX:
            return
        with _without_failing(command):
            keywords = tuple((name, shape_of(value)) for name, value in kwargs.items())
            arguments = _Arguments(tuple(map(shape_of, args)), keywords)
            if arguments not in known:
                known.append(arguments)

    def find_lines(self) -> list[str]:
        """Return a sentence for each clock or random source in each of the noted commands."""
        lines = set()
        functions: dict[str, Functions] = {}
        for command, calls in list(self._arguments.items()):
            machine, function = command
            package = machine.__module__.partition(".")[0]
            readable = functions.setdefault(package, Functions(package))
            for arguments in calls:
                with _without_failing(command):
                    for cause in find_causes(machine, function, arguments.as_call(), readable):
                        place = cause.place.removeprefix(f"{self._root}{os.sep}")
                        lines.add(
                            f"{place}: the command {machine.__name__}.{function.__name__} uses"
                            f" {cause.text}, which differs from member to member. Instead,"
                            f" {cause.advice}"
                        )
        return sorted(lines)


@contextmanager
def _without_failing(command: _Command) -> Iterator[None]:
    try:
        yield
    except Exception:  # noqa: BLE001 - code that cannot be understood must not fail a test
        _log.debug("cannot examine the command %s", command.function, exc_info=True)
