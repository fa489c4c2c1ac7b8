"""`Witness`: says whether a member may give its state to one whose replay differs.

The other member knows what its commands did the first time. A copy that was computed later, with
the same new release, has passed no check, and would erase that knowledge.
"""

from __future__ import annotations

import math

import msgspec

from rafthttp.raft.types import Index
from rafthttp.state.replica.history import History


class FirstRun(msgspec.Struct):
    """What a member knows of the commands that its replay has not repeated.

    Attributes:
        index: of its last checkpoint.
        checksum: of that checkpoint.
        snapshot_index: of its snapshot, which has the outcome of all earlier commands.
        unseen: the first and the last index in question, if no checksum shows the difference.
        has_majority: whether a majority of the voters have usable copies without an open replay.
    """

    index: int
    checksum: int
    snapshot_index: int
    unseen: tuple[int, int] | None
    has_majority: bool


class Witness:
    """Knows which entries this process has applied late: those that it missed while it was down.

    Args:
        known: the last index in the snapshot or the checkpoints with which it has started.
    """

    def __init__(self, known: Index) -> None:
        self._known = known
        self._late_until = math.inf if known else 0  # a new member gets a snapshot

    def has_caught_up(self, index: Index) -> None:
        """Note an index that a leader has reached since this start. Only the first one counts."""
        self._late_until = min(self._late_until, index)

    def objection(self, run: FirstRun, history: History, accepted: Index) -> str | None:
        """Return why this copy may have another outcome than that first run, or None.

        Args:
            run: of the other member.
            history: of this copy, which has applied `run.index`.
            accepted: where the operator has accepted a replay of this copy, or 0.
        """
        if accepted > run.snapshot_index:
            return None
        checksum = history.checksum_at(run.index)
        if checksum not in (None, run.checksum):
            if accepted:
                return f"it has accepted another outcome of earlier commands, at index {accepted}"
            return "those commands have had another outcome there than here the first time"
        first, last = run.unseen or (0, 0)
        is_late = last > self._known and first <= self._late_until
        if (checksum is None or is_late) and not run.has_majority:
            return "nothing shows that it has the first outcome, and it is not one of a majority"
        return None
