"""`OutsideChanges`: finds the fields of a node's state that something else than a command changes.

It takes a checksum of each field after a command, and compares it before the next one.
"""

from __future__ import annotations

from typing import Any, Final

from rafthttp.state.replica.fsm import TypedFSM
from rafthttp.testing.mistakes.fields import Budget, WatchedField, take_checksum

_WORK_PER_CALL: Final = 200
"""Each command and each read adds this to the budgets of all fields together."""


class OutsideChanges:
    """Watches one copy during one test. The test and the node may run on different threads.

    Attributes:
        found: for each changed field, the command that ran last before, or "" if there is none.
    """

    def __init__(self, fsm: TypedFSM[Any]) -> None:
        self.found: dict[str, str] = {}
        self._fsm = fsm
        self._machine = fsm.application
        self._fields = {name: WatchedField() for name in self._machine._definition.fields}
        self._work_per_call = _WORK_PER_CALL // max(len(self._fields), 1)
        self._last_command = ""
        self._is_changing = False
        self._change_count = 0
        """Tells a thread that the log has changed the state while the thread took a checksum."""

    def begin_change(self) -> None:
        """Compare the fields, because the log is about to change them."""
        self.compare()
        self._is_changing = True
        self._change_count += 1
        for field in self._fields.values():
            field.checksum = None

    def end_change(self, command: str) -> None:
        """Note the fields as a command has left them. After a restore, `command` is empty."""
        self._last_command = command
        self._is_changing = False
        for name, field in self._fields.items():
            self._note(name, field, field.for_commands)

    def before_read(self) -> None:
        """Note the fields that have no checksum, because the application gets them now."""
        for name, field in self._fields.items():
            self._note(name, field, field.for_reads)

    def compare(self) -> None:
        """Add the fields that differ from their checksums to `found`."""
        for name, field in self._fields.items():
            change_count = self._change_count
            before = field.checksum
            if before is None or name in self.found:
                continue
            now = self._take_checksum(name, field.for_commands)
            if now not in (None, before) and change_count == self._change_count:
                self.found[name] = self._last_command

    def _note(self, name: str, field: WatchedField, budget: Budget) -> None:
        budget.work += self._work_per_call
        change_count = self._change_count
        if self._is_changing or field.checksum is not None or budget.work <= 0:
            return
        checksum = self._take_checksum(name, budget)
        if change_count == self._change_count:
            field.checksum = checksum

    def _take_checksum(self, name: str, budget: Budget) -> int | None:
        table = self._fsm.rules.of[self._machine._prefix].compared
        return take_checksum(table, vars(self._machine).get(name), budget)
