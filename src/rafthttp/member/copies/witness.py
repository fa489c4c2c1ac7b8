"""Says whether a member may give its state to one whose replay differs.

The other member knows what its commands did the first time. A copy that was computed later, with
the same new release, has passed no check, and would erase that knowledge.
"""

from __future__ import annotations

import msgspec

from rafthttp.raft.types import Index
from rafthttp.state.replica.history import History


class FirstRun(msgspec.Struct):
    """What a member knows of the commands that its replay has not repeated.

    Attributes:
        index: of its last checkpoint.
        checksum: of that checkpoint.
        snapshot_index: of its snapshot, which has the outcome of all earlier commands.
        first: the first index in question.
        last: the last one.
        is_seen: whether the checksum shows the difference. Otherwise only the state does.
        has_majority: whether the member that is asked has the checksum of a majority of voters.
    """

    index: int
    checksum: int
    snapshot_index: int
    first: int
    last: int
    is_seen: bool
    has_majority: bool


def objection(run: FirstRun, history: History, accepted: Index, *, is_late: bool) -> str | None:
    """Return why a copy may have another outcome than a first run, or None.

    Args:
        run: of the other member.
        history: of this copy, which has applied `run.index`.
        accepted: where the operator has accepted a replay of this copy, or 0.
        is_late: whether it has missed commands in question, and applied them after a start.
    """
    if accepted > run.snapshot_index:
        return None
    checksum = history.checksum_at(run.index)
    if checksum not in (None, run.checksum):
        if accepted:
            return f"it has accepted another outcome of earlier commands, from index {accepted} on"
        return "those commands have had another outcome there than the first time"
    if is_late and not (run.is_seen and checksum is not None) and not run.has_majority:
        return "it has applied those commands only after a restart, and is not one of a majority"
    return None
