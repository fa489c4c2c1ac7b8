"""Says whether a member may give its state to one whose replay differs.

The other member knows what its commands did the first time. A copy that was computed later, with
the same new release, has passed no check, and would erase that knowledge.
"""

from __future__ import annotations

import msgspec

from rafthttp.node.copies.reports import Start
from rafthttp.raft.types import Index
from rafthttp.state.replica.history import History


class FirstRun(msgspec.Struct):
    """What a member knows of the commands that its replay has not repeated.

    Attributes:
        index: of its last checkpoint.
        checksum: of that checkpoint.
        snapshot_index: of its snapshot, which has the outcome of all earlier commands.
        unseen: the first and the last index in question, if no checksum shows the difference.
        has_majority: whether the member that is asked has the checksum of a majority of voters.
    """

    index: int
    checksum: int
    snapshot_index: int
    unseen: tuple[int, int] | None
    has_majority: bool


def objection(run: FirstRun, start: Start, history: History, accepted: Index) -> str | None:
    """Return why a copy may have another outcome than a first run, or None.

    Args:
        run: of the other member.
        start: of the member with this copy.
        history: of this copy, which has applied `run.index`.
        accepted: where the operator has accepted a replay of this copy, or 0.
    """
    if accepted > run.snapshot_index:
        return None
    checksum = history.checksum_at(run.index)
    if checksum not in (None, run.checksum):
        if accepted:
            return f"it has accepted another outcome of earlier commands, from index {accepted} on"
        return "those commands have had another outcome there than the first time"
    is_late = run.unseen is not None and start.is_late(*run.unseen)
    if (checksum is None or is_late) and not run.has_majority:
        return "nothing shows that it has the first outcome, and it is not one of a majority"
    return None
