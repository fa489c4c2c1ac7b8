"""`SnapshotTimes`: takes snapshots so that new code starts from one, and not from the log.

The server itself takes them by the length of the log. This adds one at a clean stop, one after a
release has become active, and one by time. None is taken in format 1, which may change values.
"""

from __future__ import annotations

import asyncio
import logging
import math
import random
from contextlib import suppress
from typing import Any, Final

from rafthttp.member.copies.guard import CopyGuard
from rafthttp.raft.errors import SnapshotError
from rafthttp.raft.raft import Raft, copy_control
from rafthttp.raft.types import Index
from rafthttp.state.replica.fsm import TypedFSM

_log: Final = logging.getLogger("rafthttp.node")

STOP_SECONDS: Final = 3.0
"""For the snapshot at a stop. With its other steps, a web server then ends within five seconds."""
AGE_SECONDS = 600.0
"""A change is in a snapshot after one half to all of this time. Each member chooses its own."""
_PAUSE_FACTOR: Final = 200
"""If that is longer, a change waits up to so many times as long as the last snapshot took. So these
snapshots take at most 1 % of the time."""
_LOOKS: Final = 60
"""How many times within `AGE_SECONDS` the task looks for a change."""


class SnapshotTimes:
    """Takes the snapshots of one member.

    Args:
        raft: the server of this node.
        fsm: has the copy.
        guard: knows whether the copy may be kept, and whether the next start finds a snapshot.
    """

    def __init__(self, raft: Raft, fsm: TypedFSM[Any], guard: CopyGuard) -> None:
        self._raft, self._fsm, self._guard = raft, fsm, guard
        self._control = copy_control(raft)
        self._tried: Index = 0
        self.shutdown_seconds_min = 0.0
        """The least timeout of `take_at_shutdown`. The reload of a sole voter sets it."""
        self._control.send_fresh_snapshots(self._has_past)
        self._control.stop_if_snapshot_is_refused(lambda: not fsm.history.index)

    def take_at_shutdown(self, seconds: float) -> None:
        """Let the server take a snapshot behind its last entry. Call this for a clean stop."""
        if self._guard.keeps_data:
            seconds = max(seconds, self.shutdown_seconds_min)
            self._control.take_last_snapshot(seconds, self._is_due_at_shutdown)

    async def run(self) -> None:
        """Take a snapshot whenever one is due. Never return."""
        clock, due_at = asyncio.get_running_loop().time, math.inf
        while True:
            with suppress(TimeoutError):
                async with asyncio.timeout(AGE_SECONDS / _LOOKS):
                    await self._fsm.cluster_waiters.until(self._has_new_rules)
            if self._has_new_rules():
                await self._take("a release has taken effect")
            elif (
                not self._guard.keeps_data
                or self._fsm.changed_index <= self._control.snapshot_index
            ):
                due_at = math.inf
            elif due_at == math.inf:
                seconds = max(AGE_SECONDS, _PAUSE_FACTOR * self._control.snapshot_seconds)
                due_at = clock() + seconds * random.uniform(0.5, 1.0)  # noqa: S311 - no secret
            elif clock() >= due_at and self._may_take() and self._guard.is_confirmed:
                due_at = math.inf
                await self._take("the state has changed")

    def _has_past(self) -> bool:
        """Return whether a new member would have to apply more than the first activation."""
        history = self._fsm.history
        first = history.next_after(0)
        return self._fsm.rules.is_format_2 and (first is None or first[0] != history.index)

    def _may_take(self) -> bool:
        is_usable = self._control.withheld is None and self._raft.failure is None
        return is_usable and self._control.has_snapshots and self._fsm.rules.is_format_2

    def _is_due_at_shutdown(self) -> bool:
        return self._fsm.history.index > self._control.snapshot_index and self._may_take()

    def _has_new_rules(self) -> bool:
        """Return whether the log behind the newest snapshot has commands by earlier rules."""
        index = max(self._fsm.activated_index, self._guard.accepted_index)
        is_new = index > max(self._control.snapshot_index, self._tried)
        return is_new and self._may_take() and self._guard.is_confirmed

    async def _take(self, occasion: str) -> None:
        self._tried = max(self._raft.applied_index, self._guard.accepted_index)
        try:
            await self._raft.snapshot()
        except SnapshotError as error:
            # Without a cause, there is nothing new, or the cause was logged.
            if error.__cause__ is not None:
                _log.error(
                    "%s: %s, but %s. The member goes on, but its log grows, and each start applies"
                    " it again, until you remove the cause",
                    self._raft.id,
                    occasion,
                    error,
                    exc_info=error.__cause__,
                )
