"""`Moment`: takes values from one state of a copy, on any thread."""

from __future__ import annotations

import logging
import time
from collections.abc import Callable
from typing import Any, Final

from rafthttp.interpreter.frames import callers
from rafthttp.raft.errors import StateChangedError
from rafthttp.state.machine import StateMachine
from rafthttp.state.source.files import is_of_application
from rafthttp.state.views.copies import CONSTANT, copy_of

_logger: Final = logging.getLogger("rafthttp.node")

_ATTEMPTS_MAX: Final = 3
"""A first use on a thread is tried so many times while commands come between."""
_PAUSE_SECONDS: Final = 0.0002
_PAUSES_MAX: Final = 5000
"""It pauses so many times while a command runs."""
_SLOW_SECONDS: Final = 0.1

_slow_places: Final[set[str]] = set()
"""Each is logged once."""


class Moment:
    """The state at the first use of this object. It locks nothing, so no command waits for it.

    Attributes:
        machine: the living state.
        table: its classes.
    """

    __slots__ = ("_change_count", "_copy_seconds", "machine", "table")

    def __init__(self, machine: StateMachine) -> None:
        self.machine = machine
        self.table = machine._definition.table
        self._change_count: int | None = None
        self._copy_seconds = 0.0

    def look(self, function: Callable[..., Any], *args: Any) -> Any:
        """Call a function that reads the state, and return its result.

        Raises:
            StateChangedError: the state is no longer that of the first use.
        """
        machine = self.machine
        for _ in range(_ATTEMPTS_MAX):
            count = machine._change_count
            if count % 2 and self._change_count is None:
                count = self._wait_for_command()
            if count % 2 or self._change_count not in (count, None):
                break
            try:
                result = function(*args)
            except Exception:  # it may have met half of a change
                if machine._change_count == count:
                    self._change_count = count
                    raise
            if machine._change_count == count:
                self._change_count = count
                return result
        raise StateChangedError(
            "a command has changed the state while the result of node.read() or node.state was in"
            " use, and values of two states must not be mixed. Take all that you need before the"
            " next await, or read again. On a thread, as in an endpoint that is a plain def, call a"
            " query"
        )

    def _wait_for_command(self) -> int:
        for _ in range(_PAUSES_MAX):
            if not self.machine._change_count % 2:
                break
            time.sleep(_PAUSE_SECONDS)
        return self.machine._change_count

    def copy(self, value: Any) -> Any:
        """Return a copy of a value of the state. Call this within `look`."""
        if type(value) in CONSTANT:
            return value
        began = time.perf_counter()
        made = copy_of(value, self.table)
        self._copy_seconds += time.perf_counter() - began
        if self._copy_seconds > _SLOW_SECONDS:
            self._log_slow_copy()
            self._copy_seconds = 0.0
        return made

    def _log_slow_copy(self) -> None:
        machine = type(self.machine)
        frames = (one for one in callers() if is_of_application(one.f_globals, machine))
        frame = next(frames, None)
        place = "a library" if frame is None else f"{frame.f_code.co_filename}:{frame.f_lineno}"
        if place not in _slow_places:
            _slow_places.add(place)
            _logger.warning(
                "%s has taken %.1f s to copy values from node.read() or node.state. Take one item,"
                " as in state.orders[id], or search in a @query, which copies only its result",
                place,
                self._copy_seconds,
            )
