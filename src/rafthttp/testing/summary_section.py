"""`SummarySection`: a plugin that adds lines to the end of pytest's output.

The fixture registers it, as a `conftest.py` may import nothing but the fixture. The controller of
pytest-xdist runs no fixture, so its workers send their lines as warnings, which it always shows.
They pass no filter of warnings, so none becomes an error.
"""

from __future__ import annotations

import sys
import warnings
from abc import ABC, abstractmethod
from pathlib import Path
from typing import Any, ClassVar, Self

import pytest


class SummarySection(ABC):
    """Belongs to one run of pytest. Paths in its lines are relative to `root`."""

    plugin_name: ClassVar[str]
    title: ClassVar[str]

    def __init__(self, root: Path) -> None:
        self._root = root
        self._lines: list[str] = []

    @classmethod
    def of(cls, config: pytest.Config) -> Self:
        """Return the plugin of a run, and register it at the first call."""
        summary = config.pluginmanager.get_plugin(cls.plugin_name)
        if not isinstance(summary, cls):
            summary = cls(config.invocation_params.dir)
            config.pluginmanager.register(summary, cls.plugin_name)
        return summary

    @abstractmethod
    def find_lines(self) -> list[str]:
        """Return the lines of the section, after the last test."""

    @pytest.hookimpl(trylast=True)  # after the fixtures of the session have undone their patches
    def pytest_sessionfinish(self, session: pytest.Session) -> None:
        """Find the lines. A worker of pytest-xdist passes its lines on."""
        with warnings.catch_warnings(action="ignore"):  # of invalid escapes in the source
            self._lines = self.find_lines()
        if hasattr(session.config, "workerinput"):
            for line in self._lines:
                _send_to_controller(session.config, self.title, line)

    def pytest_terminal_summary(self, terminalreporter: Any) -> None:
        """Add a section to the summary."""
        if self._lines:
            terminalreporter.section(self.title, yellow=True)
            for line in self._lines:
                terminalreporter.line(line)


def _send_to_controller(config: pytest.Config, title: str, line: str) -> None:
    if config.getoption("disable_warnings", default=False) or _limits_warnings(config):
        sys.stderr.write(f"\n{line}\n")  # a worker shares only this stream with its controller
        return
    message = warnings.WarningMessage(UserWarning(line), UserWarning, "raft_in_memory", 0)
    config.hook.pytest_warning_recorded.call_historic(
        kwargs={"warning_message": message, "when": "runtest", "nodeid": title, "location": None}
    )


def _limits_warnings(config: pytest.Config) -> bool:
    """Return whether the run fails if it has more than a number of warnings."""
    try:
        in_file = config.getini("max_warnings")
    except ValueError:  # earlier releases of pytest have no such limit
        return False
    return config.getoption("max_warnings", default=None) is not None or in_file not in (None, "")
