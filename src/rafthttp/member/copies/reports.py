"""What the leader requests of a member about its copy of the state, and what the member reports."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from enum import IntEnum
from typing import Final, NamedTuple, TypeAlias

import msgspec

from rafthttp.raft.types import ServerID
from rafthttp.state.replica.dispute import Dispute

STATE: Final = "state"
"""The operation that asks a member for its `StateReport`. The body is a log index in decimal
digits, an encoded `Question`, or a word of `agreement`."""

ANSWER_SECONDS: Final = 1.0

_QUESTION: Final = b"?"


class Condition(IntEnum):
    """Whether a member uses its copy, and if not, why."""

    USABLE = 0
    DIFFERS = 1
    """From equal copies on a majority of voters. Only an operator repairs it."""
    REPLAY_DIFFERS = 2
    """From what the commands did the first time. See `CopyGuard.awaits_repair`."""
    REPAIRING = 3


class Verdict(msgspec.Struct, array_like=True):
    """What the leader has found. It counts only for the copy that had this checksum.

    Attributes:
        checksum: that the member has reported for `Question.index`.
        condition: of the copy from now on.
        since: the first index at which the copy may differ.
        is_confirmed: whether the whole state was compared after the member's replay.
        first_run: the index and the checksum that another member had, where this one has applied
            entries late.
    """

    checksum: int
    condition: Condition
    since: int = 0
    is_confirmed: bool = False
    first_run: tuple[int, int] | None = None


class Question(msgspec.Struct, array_like=True):
    """A request for a `StateReport`, once `CHECKED_REPLAYS` is active.

    Attributes:
        index: of the command whose checksum to report.
        after: report the results behind this command, up to that one.
        verdict: on the member's earlier report for `index`.
        dispute: for the member to store in place of its own.
        knows_disputes: whether the sender can read `StateReport.dispute`, which 0.6 cannot.
    """

    index: int
    after: int = 0
    verdict: Verdict | None = None
    dispute: Dispute | None = None
    knows_disputes: bool = False

    def encode(self) -> bytes:
        """Return the body of the request."""
        return _QUESTION + msgspec.msgpack.encode(self)

    @classmethod
    def decode(cls, body: bytes) -> Question | None:
        """Return the question in a body, or None if the body is something else."""
        if not body.startswith(_QUESTION):
            return None
        try:
            return msgspec.msgpack.decode(body[len(_QUESTION) :], type=cls)
        except msgspec.MsgspecError:
            return None


class Start(msgspec.Struct, array_like=True, frozen=True):
    """What a member knew when it started.

    Attributes:
        known: the last command in its snapshot or its checkpoints; 0 for a new member.
        answered: the last index whose result it had given to a caller.
        missed: `Stored.late`, from earlier starts.
        late_until: it has applied the entries behind `known` up to here only after the start,
            perhaps with another release. None until a leader has asked for its checksum.
    """

    known: int = 0
    answered: int = 0
    missed: tuple[tuple[int, int], ...] = ()
    late_until: int | None = None

    def is_late(self, first: int, last: int) -> bool:
        """Return whether one of these entries may have been applied late, since this start."""
        return 0 < self.known < last and (self.late_until is None or first <= self.late_until)

    def has_missed(self, first: int, last: int) -> bool:
        """Return the same for this start or an earlier one."""
        was_late = any(begin <= last and first <= end for begin, end in self.missed)
        return was_late or self.is_late(first, last)


class StateReport(NamedTuple):
    """What a member reports of its copy. Earlier releases get only the fields that they can read.

    Attributes:
        digest: of what its program knows; b"" without a `StateMachine`.
        checksum: at the index that the leader asked for, or None if it does not know it.
        snapshot_index: of its last snapshot. It is left out until format 2 is active.
        results: `History.results_between`. This field and the next ones answer a `Question`.
        condition: of the copy.
        since: unless it is usable, the first index at which it may differ.
        replayed: the last checkpoint of its replay, until a verdict confirms it; otherwise 0.
        replayed_checksum: of that checkpoint.
        start: of its process.
        dispute: that it has stored. None from release 0.6, which stores none.
        has_own_answers: whether it was outvoted, and may have answered callers from its copy.
    """

    digest: bytes
    checksum: int | None
    snapshot_index: int = 0
    results: int | None = None
    condition: Condition = Condition.USABLE
    since: int = 0
    replayed: int = 0
    replayed_checksum: int = 0
    start: Start = Start()
    dispute: Dispute | None = None
    has_own_answers: bool = False

    def without_dispute(self) -> tuple[object, ...]:
        """Return the fields that release 0.6 can read."""
        return self[: self._fields.index("dispute")]


Reports: TypeAlias = dict[ServerID, StateReport]
Ask: TypeAlias = Callable[[ServerID, Question], Awaitable[StateReport | None]]
"""This function returns the report of any member, even the local one, or None if it is silent."""
