"""`CopyGuard`: decides whether this member may use its copy of the state (ADR 21).

It stores checkpoints, checks the replay of a start against them, and follows the leader's verdicts.
A copy that is not usable is *withheld*: it gives no read, no result and no snapshot.
"""

from __future__ import annotations

import logging
from collections.abc import Generator
from contextlib import contextmanager, suppress
from typing import Final

import msgspec

from rafthttp.member.copies.reports import Condition, Question, Start, StateReport, Verdict
from rafthttp.member.copies.witness import FirstRun, objection
from rafthttp.member.given_state import TypedState, Withheld
from rafthttp.raft.errors import ReplicaFailedError, ShutdownError
from rafthttp.raft.raft import Raft, applied_reader, copy_control, is_only_voter
from rafthttp.raft.types import Index
from rafthttp.state.replica.dispute import Dispute, voter_ids
from rafthttp.state.replica.replay import CHECKPOINTS, Checkpoint, Difference, ReplayCheck, Stored

_log: Final = logging.getLogger("rafthttp.node")

REPAIR_ADVICE: Final = (
    "Correct the cause; if it is a release, go back. Then decide which copy is right, as the"
    " majority may lack an acknowledged write. Give that state to each other member, with"
    " `rafthttp repair --url MEMBER --from ID`"
)


class CopyGuard:
    """Guards the copy of one member. Create it before the server has applied an entry.

    Args:
        raft: the server of this node.
        typed: has the copy.
        stored: the value of `CHECKPOINTS` in the log store.
        keeps_data: whether the next start finds this log: in a data directory, or in given stores.

    Attributes:
        is_news: whether the copy was withheld after it had been in use, and has no backup yet.

    Raises:
        ConfigError: the variable that accepts a replay is malformed.
    """

    def __init__(
        self, raft: Raft, typed: TypedState, stored: bytes | None, *, keeps_data: bool
    ) -> None:
        self._raft, self._typed, self._fsm = raft, typed, typed.fsm
        self._control = control = copy_control(raft)
        self._reader = applied_reader(raft)
        self._stored, self._written = Stored.decode(stored), stored
        self._stored.points = points = [
            one
            for one in self._stored.points
            if control.snapshot_index < one.index <= raft.last_index
        ]
        self._check = ReplayCheck(points, self._replay_differs)
        self._replayed_checksum = points[-1].checksum if points else 0
        self._first_run = self._check.until, self._replayed_checksum
        """The index and the checksum that a state must have, to replace this one."""
        known = max(self._fsm.history.index, self._check.until)
        self._start = Start(known, self._stored.answered, tuple(self._stored.late))
        self._condition, self._since = Condition.USABLE, 0
        self._difference: Difference | None = None
        self.is_news = False
        self.keeps_data = keeps_data
        self._is_confirmed = len(raft.get_configuration().configuration.servers) <= 1
        self._is_only_voter = is_only_voter(raft)
        self._fsm.replay = self._check
        typed.withheld = self.withheld
        control.take_no_snapshot_before(self._check.until)
        if keeps_data:
            control.store_with_commit(self._values)
        voters_changed = self.dispute.predates(raft.get_configuration().configuration)
        if self._stored.differs_since:
            self._differ(self._stored.differs_since)
        elif self._stored.refuted_since and (self._is_only_voter or voters_changed):
            # The member whose copy could show the difference again may be gone.
            self._refute(self._stored.refuted_since, "an earlier replay of the log has differed")

    async def check_alone(self) -> None:
        """If no other voter can repair this copy, wait for the replay.

        Raises:
            ReplicaFailedError: the replay differs.
        """
        if self._is_only_voter:
            with suppress(ShutdownError):  # the probes and each call name the failure
                await self._control.wait_applied(self._check.until)
            if self._difference is not None:
                raise ReplicaFailedError(f"{self._raft.id}: {self._difference.explain()}")

    def close(self) -> None:
        """Let go of the copy, after the server was shut down."""
        self._fsm.replay = None
        self._typed.withheld = lambda: None

    @property
    def condition(self) -> Condition:
        """Whether the copy is usable. It is again once a snapshot has replaced it."""
        return Condition.USABLE if self._control.withheld is None else self._condition

    @property
    def dispute(self) -> Dispute:
        """What this member knows of copies that differ."""
        return self._stored.dispute

    @property
    def can_accept(self) -> bool:
        """Whether a verdict withholds the copy, and no other voter is left to repair it."""
        is_refuted = self.condition is Condition.REPLAY_DIFFERS and self._difference is None
        return (is_refuted or self.condition is Condition.DIFFERS) and is_only_voter(self._raft)

    def accept(self) -> None:
        """Use the copy again, as an operator has decided. See `can_accept`."""
        _log.warning("%s answers reads: an operator has accepted its state", self._raft.id)
        self._is_confirmed = True
        self._withhold(Condition.USABLE, None, 0)
        self._control.store_soon()
        self._fsm.cluster_waiters.wake()

    @property
    def awaits_repair(self) -> bool:
        """Whether the replay differs, and the member may take another state without an operator."""
        return self.condition is Condition.REPLAY_DIFFERS and not self._had_own_answers

    @property
    def _had_own_answers(self) -> bool:
        """Whether callers have had results from this copy that a majority may not have given."""
        return 0 < self._stored.differs_since <= self._stored.answered

    def withheld(self) -> Withheld | None:
        """Return why the copy is withheld, or None."""
        text = self._control.withheld
        return None if text is None else Withheld(text, self._condition is Condition.DIFFERS)

    def why_not_ready(self) -> str | None:
        """Return why this copy keeps the member from being ready, or None."""
        too_old = self._fsm.rules.of[self._fsm.application._prefix].why_too_old
        if too_old is None or self._control.withheld is not None:
            return self._control.withheld
        return (
            f"{self._raft.id} can apply no command: {too_old}. Start this release on all members,"
            " or lower `oldest`"
        )

    @property
    def checked_index(self) -> Index:
        """The last checkpoint of the replay, or 0."""
        return self._check.until

    @property
    def accepted_index(self) -> Index:
        """The last checkpoint of a replay that differs and was accepted, or 0."""
        return self._check.until if self._check.accepted_at else 0

    @property
    def is_confirmed(self) -> bool:
        """Whether the copy is not from a replay, or was compared whole with the others since."""
        check = self._check
        if self._is_confirmed or check.accepted_at or self._reader.replacements:
            return True
        return self._raft.applied_index >= check.until and not check.first

    def first_run(self, *, has_majority: bool) -> FirstRun | None:
        """Return what a state must agree with to replace this one, or None if any state will do."""
        if has_majority and self._stored.answered < self._since:
            return None  # callers have had their results from the others
        index, checksum = self._first_run
        place = self._difference
        is_seen = self._fsm.history.checksum_at(index) not in (None, checksum)
        first, last = (self._since, index) if place is None else (place.first, place.last)
        snapshot_index = self._control.snapshot_index
        return FirstRun(index, checksum, snapshot_index, first, last, is_seen, has_majority)

    def objection(self, run: FirstRun) -> str | None:
        """Return why this copy may not replace that of a member with this first run, or None."""
        is_late = self._start.has_missed(run.first, run.last)
        return objection(run, self._fsm.history, self._check.accepted_at, is_late=is_late)

    def report(self, digest: bytes, question: Question) -> StateReport:
        """Follow the verdict in a question, and return this member's report."""
        history = self._fsm.history
        checksum = history.checksum_at(question.index)
        if question.after and self._start.late_until is None:  # only a leader asks for results
            late_until = max(question.index, self._raft.last_index)
            self._start = msgspec.structs.replace(self._start, late_until=late_until)
        if question.dispute is not None:
            self._stored.dispute = question.dispute
            self._control.store_soon()
        if question.verdict is not None and question.verdict.checksum == checksum:
            self._follow(question.verdict, knows_disputes=question.knows_disputes)
        return StateReport(
            digest,
            checksum,
            self._fsm.snapshot_index,
            history.results_between(question.after, question.index),
            self.condition,
            self._since,
            0 if self.is_confirmed else self._check.until,
            self._replayed_checksum,
            self._start,
            self.dispute,
            self._has_own_answers,
        )

    @property
    def _has_own_answers(self) -> bool:
        if self.condition is Condition.DIFFERS:
            return self._has_answered(self._since)
        return self.condition is Condition.REPLAY_DIFFERS and self._had_own_answers

    def _has_answered(self, since: Index) -> bool:
        return max(self._stored.answered, self._control.answered_index) >= since

    @contextmanager
    def repairing(self, source: str) -> Generator[None]:
        """Withhold the copy, and store no checkpoint of it, while another is to replace it."""
        control, before = self._control, (self.condition, self._control.withheld, self._since)
        text = f"{self._raft.id} answers no reads while it takes the state of {source}"
        self._withhold(Condition.REPAIRING, before[1] or text, self._since or 1)
        try:
            yield
        finally:
            if self.condition is Condition.REPAIRING:  # not replaced, and not refuted meanwhile
                self._withhold(*before)
            control.store_soon()

    def _follow(self, verdict: Verdict, *, knows_disputes: bool) -> None:
        name, condition = self._raft.id, self.condition
        self._is_confirmed = self._is_confirmed or verdict.is_confirmed
        if condition is Condition.DIFFERS and verdict.condition is Condition.USABLE:
            if self._control.is_held:  # the checksum may be of a snapshot that is not stored yet
                return
            configuration = self._raft.get_configuration().configuration
            if not knows_disputes and self.dispute.predates(configuration):
                return  # a leader of 0.6 counts only the present voters
            _log.warning("%s has the state of a majority again, and answers reads", name)
            self._withhold(Condition.USABLE, None, 0)
        elif condition is Condition.USABLE and verdict.condition is Condition.DIFFERS:
            self.is_news = True
            self._differ(verdict.since)
        elif condition is Condition.USABLE and verdict.first_run is not None:
            self.is_news, self._first_run = True, verdict.first_run
            self._refute(
                verdict.since,
                f"it has applied the commands from log index {verdict.since} on only after its"
                " start, with another outcome than the member that has answered their callers. A"
                " release has changed what one of them does. Keep the old rule for old entries,"
                " with `version`",
            )
        elif condition is Condition.USABLE and verdict.condition is Condition.REPLAY_DIFFERS:
            self.is_news = True
            self._refute(
                self._check.first,
                f"after the replay of {self._check.whole()}, the state differs from that of a"
                " member without a replay. A release has changed what one of them does. Keep the"
                " old rule for old entries, with `version`",
            )
        self._control.store_soon()
        self._fsm.cluster_waiters.wake()

    def _differ(self, since: Index) -> None:
        answers = "may have answered" if self._has_answered(since) else "has answered no"
        text = (
            f"{self._raft.id} answers no reads, because its state differs from that of a majority"
            f" since log index {since}, or a later one. It {answers} callers from that state."
            f" {REPAIR_ADVICE}. {self._advice_if_alone}"
        )
        if not self.dispute:  # the verdict is from a leader of 0.6
            configuration = self._raft.get_configuration().configuration
            voters = frozenset() if is_only_voter(self._raft) else voter_ids(configuration)
            withheld = frozenset({self._raft.id})
            self._stored.dispute = Dispute(voters, configuration.quorum_size, withheld)
        _log.error("%s", text)
        self._withhold(Condition.DIFFERS, text, since)

    def _refute(self, since: Index, cause: str) -> None:
        self._stored.refuted_since = since
        self._await_repair(since, f"{cause}. {self._advice_if_alone}")

    @property
    def _advice_if_alone(self) -> str:
        return (
            f"If no other voter is left, `rafthttp repair --url MEMBER --from {self._raft.id}`"
            " accepts this state"
        )

    def _replay_differs(self, difference: Difference) -> None:
        self._difference = difference
        self._await_repair(difference.first, difference.explain())

    def _await_repair(self, since: Index, cause: str) -> None:
        text = (
            f"{self._raft.id} answers no reads until it has the state of a member whose replay has"
            f" held: {cause}"
        )
        if self._had_own_answers:
            text = (
                f"{self._raft.id} answers no reads, and does not repair itself. It has answered"
                f" callers since log index {self._stored.differs_since}, where its state left that"
                " of a majority, so the others may lack acknowledged writes. With its previous"
                " release it has that state again; `rafthttp repair` gives it that of another"
                f" member. Now {cause}"
            )
        if not self._is_only_voter or self._difference is None:  # otherwise the start raises
            _log.error("%s", text)
        self._withhold(Condition.REPLAY_DIFFERS, text, since)
        self._fsm.cluster_waiters.wake()

    def _withhold(self, condition: Condition, text: str | None, since: Index) -> None:
        self._condition, self._since = condition, since
        self._control.withhold(text)
        if text is not None:
            self._typed.end_reads()

    def _values(self, is_idle: bool) -> dict[bytes, bytes | None]:
        """Return the checkpoints to store, if they have changed."""
        control, history, rules = self._control, self._fsm.history, self._fsm.rules
        is_replaying = max(history.index, control.snapshot_index) < self._check.until
        if is_replaying or not rules.is_checked or self.condition > Condition.DIFFERS:
            return self._values_without_checkpoint()
        if control.is_held:  # a thread may be replacing the state
            control.store_soon()
            return {}
        if history.index > control.snapshot_index:
            point = Checkpoint.of(history, rules, with_sample=is_idle and not control.has_failed)
            self._stored.add(point, max(control.snapshot_index, self.accepted_index))
        if self._condition is Condition.DIFFERS and control.withheld is None:
            self._condition = Condition.USABLE
            _log.error(
                "%s was so far behind that the leader's snapshot has replaced its state, which"
                " differed from that of a majority. Only the backup of that state has its writes",
                self._raft.id,
            )
        self._stored.differs_since = self._since if self.condition is Condition.DIFFERS else 0
        if self.is_confirmed:
            self._stored.refuted_since = 0
        self._stored.answered = max(self._stored.answered, control.answered_index)
        known, late_until = self._start.known, self._start.late_until or history.index
        if 0 < known < min(late_until, history.index):
            self._stored.add_late(known + 1, min(late_until, history.index))
        data, before = msgspec.msgpack.encode(self._stored), self._written
        self._written = data
        return {} if data == before else {CHECKPOINTS: data}

    def _values_without_checkpoint(self) -> dict[bytes, bytes | None]:
        """Return what the leader has found, if it has changed, with the checkpoints as stored."""
        written = Stored.decode(self._written)
        stored = msgspec.structs.replace(
            written, dispute=self.dispute, refuted_since=self._stored.refuted_since
        )
        if stored == written:
            return {}
        self._written = msgspec.msgpack.encode(stored)
        return {CHECKPOINTS: self._written}
