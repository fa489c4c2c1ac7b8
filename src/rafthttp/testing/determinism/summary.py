"""`Summary`: the plugin that notes the commands of the tests, and reports on them at the end.

The fixture registers it, as a `conftest.py` may import nothing but the fixture. The controller of
pytest-xdist runs no fixture, so its workers send their lines as warnings, which it always shows.
They pass no filter of warnings, so none becomes an error.
"""

from __future__ import annotations

import logging
import os
import sys
import warnings
from collections import Counter
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Final, NamedTuple

import pytest

from rafthttp.state.encoding import observation
from rafthttp.state.machine import StateMachine
from rafthttp.testing.determinism.arguments import Shape, shape_of
from rafthttp.testing.determinism.calls import Call
from rafthttp.testing.determinism.flow import find_causes
from rafthttp.testing.determinism.functions import Functions

_log: Final = logging.getLogger("rafthttp.testing")

_PLUGIN: Final = "rafthttp-determinism"
_TITLE: Final = "commands that would differ between members"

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


class Summary:
    """Belongs to one run of pytest. Paths in its lines are relative to `root`."""

    def __init__(self, root: Path) -> None:
        self._root = root
        self._arguments: dict[_Command, list[_Arguments]] = {}
        self._call_counts = Counter[_Command]()
        self._lines: list[str] = []

    @classmethod
    def of(cls, config: pytest.Config) -> Summary:
        """Return the plugin of a run, and register it at the first call."""
        summary = config.pluginmanager.get_plugin(_PLUGIN)
        if not isinstance(summary, cls):
            summary = cls(config.invocation_params.dir)
            config.pluginmanager.register(summary, _PLUGIN)
        return summary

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

    @pytest.hookimpl(trylast=True)  # after the fixtures of the session have undone their patches
    def pytest_sessionfinish(self, session: pytest.Session) -> None:
        """Examine the commands. A worker of pytest-xdist passes its lines on."""
        with warnings.catch_warnings(action="ignore"):  # of invalid escapes in the source
            self._lines = self.find_lines()
        if hasattr(session.config, "workerinput"):
            for line in self._lines:
                _send_to_controller(session.config, line)

    def pytest_terminal_summary(self, terminalreporter: Any) -> None:
        """Add a section to the summary."""
        if self._lines:
            terminalreporter.section(_TITLE, yellow=True)
            for line in self._lines:
                terminalreporter.line(line)


@contextmanager
def _without_failing(command: _Command) -> Iterator[None]:
    try:
        yield
    except Exception:  # noqa: BLE001 - code that cannot be understood must not fail a test
        _log.debug("cannot examine the command %s", command.function, exc_info=True)


def _send_to_controller(config: pytest.Config, line: str) -> None:
    if config.getoption("disable_warnings", default=False) or _limits_warnings(config):
        sys.stderr.write(f"\n{line}\n")  # a worker shares only this stream with its controller
        return
    message = warnings.WarningMessage(UserWarning(line), UserWarning, "raft_in_memory", 0)
    config.hook.pytest_warning_recorded.call_historic(
        kwargs={"warning_message": message, "when": "runtest", "nodeid": _TITLE, "location": None}
    )


def _limits_warnings(config: pytest.Config) -> bool:
    """Return whether the run fails if it has more than a number of warnings."""
    try:
        in_file = config.getini("max_warnings")
    except ValueError:  # earlier releases of pytest have no such limit
        return False
    return config.getoption("max_warnings", default=None) is not None or in_file not in (None, "")
