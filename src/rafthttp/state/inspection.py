"""`Inspector`: finds mistakes of an application while it is tested or developed.

It reads the whole state after each command and around each query, so no production node has one.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Generator
from contextlib import contextmanager
from typing import Final

from rafthttp.state.active_rules import ActiveRules
from rafthttp.state.comparison import whole_checksum
from rafthttp.state.history import History
from rafthttp.state.snapshots import Snapshot

reporter: Callable[[str], None] | None = None
"""If it is set, every node that is created afterwards has an `Inspector` that calls it."""

_QUICK_SECONDS: Final = 0.005
"""A check that takes less is always made."""
_PAUSE_FACTOR: Final = 4
"""After a longer one, checks pause so many times as long, so that a large state stays usable."""
_NAMES_MAX: Final = 5


class _Pace:
    """Says whether a check is due."""

    def __init__(self, is_limited: bool) -> None:
        self._is_limited = is_limited
        self._next = 0.0

    def is_due(self) -> bool:
        return time.perf_counter() >= self._next

    @contextmanager
    def timed(self) -> Generator[None]:
        began = time.thread_time()
        try:
            yield
        finally:
            seconds = time.thread_time() - began
            if self._is_limited and seconds > _QUICK_SECONDS:
                self._next = time.perf_counter() + _PAUSE_FACTOR * seconds


class Inspector:
    """Checks one copy of the state.

    Args:
        rules: returns the active rules.
        report: gets a sentence for each mistake.
        is_paced: whether to leave out checks while they would take most of the time.
    """

    def __init__(
        self, rules: Callable[[], ActiveRules], report: Callable[[str], None], *, is_paced: bool
    ) -> None:
        self._rules, self._report = rules, report
        self._commands, self._queries = _Pace(is_paced), _Pace(is_paced)
        self._unchecked: dict[str, int] = {}
        """The commands since the last check, with the last log index of each."""
        self._failure = ""

    def after_command(self, label: str, index: int) -> None:
        """Check that a snapshot could keep the state."""
        self._unchecked[label] = index
        if self._commands.is_due():
            self.check_commands()

    def check_commands(self) -> None:
        """Do that check now, if it was left out after a command."""
        commands, self._unchecked = self._unchecked, {}
        failure = ""
        if not commands:
            return
        with self._commands.timed():
            try:
                Snapshot(self._rules(), History(), is_format_2=True).check()
            except TypeError as error:
                failure = str(error)
        is_new, self._failure = failure not in ("", self._failure), failure
        if is_new:
            names = [f"{label} at log index {at}" for label, at in commands.items()][:_NAMES_MAX]
            self._report(
                f"the command {' or '.join(names)} has made a value that no snapshot can keep, in"
                f" {failure}"
            )

    @contextmanager
    def around_query(self, name: str) -> Generator[None]:
        """Check that a query changes nothing."""
        if not self._queries.is_due():
            yield
            return
        rules = next(iter(self._rules().of.values()))
        before = whole_checksum(rules)
        try:
            yield
        finally:
            with self._queries.timed():
                after = whole_checksum(rules)
            if after != before:
                self._report(
                    f"the query {rules.machine._definition.name}.{name}() has changed the state, on"
                    " this copy only. Make it a command, or let it work on a copy of the value. To"
                    " read a missing key of a defaultdict adds it: use get()"
                )
