"""`Judge`: the leader compares the members' checksums, and says which copies must not be used.

The checksums of two members are equal up to one entry, and differ from there on, so a binary search
finds it. In each round, three rules apply in this order:

1. A copy that has left the others since its replay yields to those that had no replay, however many
   others have replayed alike; unless a later command has had another result there. Likewise, a
   copy that has applied entries late yields to the member that has answered their callers.
2. A copy that differs from equal copies on a majority of voters is withheld. They must also have
   been a majority when the difference was found (`disputes.py`).
3. Other differences are only reported. Different results start a comparison of the whole state.

Until `CHECKED_REPLAYS` is active, harmless results change the checksums, so only rule 3 applies.
"""

from __future__ import annotations

import itertools
import logging
import math
import random
import time
from collections import Counter
from collections.abc import Mapping
from typing import Any, Final

from rafthttp.member.copies.guard import REPAIR_ADVICE
from rafthttp.member.copies.reports import Ask, Condition, Question, Reports, StateReport, Verdict
from rafthttp.member.copies.sweeps import Sweep
from rafthttp.raft.raft import Raft, applied_reader
from rafthttp.raft.types import Index, ServerID
from rafthttp.state.replica.dispute import Dispute
from rafthttp.state.replica.fsm import TypedFSM

_log: Final = logging.getLogger("rafthttp.node")

_RETRY_SECONDS: Final = 10.0
"""After a failed transfer of leadership, which makes commands wait."""
_REMINDER_SECONDS: Final = 600.0
"""Between two warnings of different results."""


class Judge:
    """Compares the copies while this member leads. Each leadership has a new one.

    Attributes:
        differing: the members whose copy is withheld or differs from that of most members, with
            the last log index at which it was known to be the same.
        sweep_from: the whole state should be compared behind this index.
    """

    def __init__(self, raft: Raft, fsm: TypedFSM[Any], ask: Ask) -> None:
        self._raft = raft
        self._fsm = fsm
        self._ask = ask
        self.differing: Mapping[ServerID, Index] = {}
        self.sweep_from: Index = 0
        self._agreed: dict[ServerID, Index] = {}
        """The last index at which a member was known to have the state of this one."""
        self._other_results: dict[ServerID, Index] = {}
        """The members with another result before this index, until a sweep has cleared them."""
        self._warn_at: dict[ServerID, float] = {}
        self._transfer_at = -math.inf
        self._dispute = Dispute()
        self._replacements = applied_reader(raft).replacements
        self._restored: Index = 0
        """The index of the last restore. Members may have different commands at an earlier one."""

    async def compare(self, question: Question, reports: Reports, sweep: Sweep) -> None:
        """Judge the answers to one question. `reports` has this member's own, too."""
        self._dispute = reports[self._raft.id].dispute or Dispute()
        if self._replacements != (count := applied_reader(self._raft).replacements):
            self._replacements = count
            self._restored = self._raft.applied_index
        if question.index < self._restored and not any(one.condition for one in reports.values()):
            return
        self.sweep_from = max(self.sweep_from, *(one.replayed for one in reports.values()))
        if not await self._judge_late_entries(question, reports):
            return
        if not await self._judge_replays(question, reports, sweep):
            return
        checksums = {
            name: one.checksum
            for name, one in reports.items()
            if one.checksum is not None and one.condition <= Condition.DIFFERS
        }
        differing: dict[ServerID, Index] = {}
        equal: set[ServerID] = set()
        if self._raft.id in checksums:
            for name in checksums.keys() - {self._raft.id}:
                await self._compare_with(name, question, reports, sweep)
            equal = self._usual(checksums)
            differing = {name: self._since(name, equal) for name in checksums if name not in equal}
            differing |= {
                one: reports[one].since - 1 for one in differing if reports[one].condition
            }
            for name in sorted(differing.keys() - self.differing.keys()):
                self._report(name, differing[name])
        is_checked = self._fsm.rules.is_checked and question.index >= self._fsm.activated_index
        if is_checked and self._is_majority(equal):
            await self._judge_by_majority(question, reports, checksums, differing)
        withheld = {name: one.since - 1 for name, one in reports.items() if one.condition}
        configuration = self._raft.get_configuration().configuration
        silent = {
            name: index
            for name, index in self.differing.items()
            if configuration.get(name) is not None and not (equal and name in checksums)
        }
        self.differing = silent | differing | withheld
        await self._hand_over(reports, equal)

    async def _judge_late_entries(self, question: Question, reports: Reports) -> bool:
        """Apply rule 1 to members that have stopped before the leader, and returned with it.

        Returns:
            False if a member that it needs has stopped answering.
        """
        usable = _usable(reports)
        for (name, report), (other, ahead) in itertools.permutations(usable.items(), 2):
            start = report.start
            index = ahead.start.known
            if report.checksum == ahead.checksum or reports[name].condition:
                continue
            has_led = ahead.start.answered > start.known
            has_run_on = has_led and not ahead.start.has_missed(start.known, index)
            if not (has_run_on and start.is_late(index, index)):
                continue
            own = await self._ask(name, Question(index))
            theirs = await self._ask(other, Question(index))
            if own is None or theirs is None:
                return False
            if theirs.checksum is not None and own.checksum not in (None, theirs.checksum):
                differs = Condition.REPLAY_DIFFERS
                run = (index, theirs.checksum)
                await self._tell(name, question, reports, differs, start.known + 1, first_run=run)
        return True

    async def _judge_replays(self, question: Question, reports: Reports, sweep: Sweep) -> bool:
        """Apply rule 1. Return False if a member that it needs has stopped answering."""
        usable = _usable(reports)
        for name, report in usable.items():
            if not (last := report.replayed):
                continue
            sure = {
                other: one.checksum
                for other, one in usable.items()
                if not one.replayed and not one.start.has_missed(last, last)
            }
            has_left = False
            if report.checksum not in sure.values():
                for other in sure:
                    since = Question(question.index, report.replayed)
                    earlier = await self._ask(other, Question(report.replayed))
                    own = await self._ask(name, since)
                    theirs = await self._ask(other, since)
                    if earlier is None or own is None or theirs is None:
                        return False
                    # Otherwise it had differed before its restart, or a later command has had
                    # another outcome. In both cases it may be the right one.
                    was_same = earlier.checksum == report.replayed_checksum
                    has_left = has_left or (was_same and own.results == theirs.results)
            if has_left:
                await self._tell(name, question, reports, Condition.REPLAY_DIFFERS)
            elif sweep.covers(report.replayed, question):
                await self._tell(name, question, reports, Condition.USABLE, is_confirmed=True)
        return True

    async def _judge_by_majority(
        self,
        question: Question,
        reports: Reports,
        checksums: Mapping[ServerID, int],
        differing: Mapping[ServerID, Index],
    ) -> None:
        for name in checksums:
            condition = Condition.DIFFERS if name in differing else Condition.USABLE
            if reports[name].condition != condition:
                await self._tell(name, question, reports, condition, differing.get(name, 0) + 1)

    async def _tell(
        self,
        name: ServerID,
        question: Question,
        reports: Reports,
        condition: Condition,
        since: Index = 0,
        *,
        is_confirmed: bool = False,
        first_run: tuple[Index, int] | None = None,
    ) -> None:
        """Send a member a verdict, and note its condition. The next round repeats a lost one."""
        report = reports[name]
        assert report.checksum is not None, "the verdict is about that checksum"
        verdict = Verdict(report.checksum, condition, since, is_confirmed, first_run)
        answer = await self._ask(name, Question(question.index, question.after, verdict))
        since = since or report.replayed if answer is None else answer.since
        reports[name] = report._replace(condition=condition, since=since)

    def _usual(self, checksums: Mapping[ServerID, int]) -> set[ServerID]:
        """Return the members with the checksum of a majority of voters, or else of most members."""
        own = checksums[self._raft.id]
        counts = Counter(checksums.values())
        groups = {one: {name for name in checksums if checksums[name] == one} for one in counts}
        usual = max(
            counts, key=lambda one: (self._is_majority(groups[one]), counts[one], one == own)
        )
        return groups[usual]

    def _is_majority(self, names: set[ServerID]) -> bool:
        configuration = self._raft.get_configuration().configuration
        return self._dispute.is_majority(names, configuration)

    def _since(self, name: ServerID, equal: set[ServerID]) -> Index:
        """Return the last index at which a member was known to have the usual state."""
        if name != self._raft.id:
            return self._agreed.get(name, 0)
        return max(self._agreed.get(one, 0) for one in equal)

    async def _compare_with(
        self, name: ServerID, question: Question, reports: Reports, sweep: Sweep
    ) -> None:
        """Find out up to where a member had the state of this one."""
        own = reports[self._raft.id]
        report = reports[name]
        if name in self._other_results:  # `_agreed` is where they began
            if report.checksum != own.checksum:
                return
            if not sweep.covers(self._other_results[name], question):
                return
            del self._other_results[name]
            self._agreed[name] = question.after
        if _is_same(own, report):
            self._agreed[name] = question.index
        elif report.checksum == own.checksum:
            self._agreed[name] = agreed = await self._last_agreed(name, question, question.after)
            self._other_results[name] = self.sweep_from = max(self.sweep_from, question.index)
            self._warn_of_results(name, agreed)
        elif name not in self.differing and self._raft.id not in self.differing:
            self._agreed[name] = await self._last_agreed(name, question, self._agreed.get(name, 0))

    async def _last_agreed(self, name: ServerID, question: Question, agreed: Index) -> Index:
        """Return the last index at which a member had the checksums of this one."""
        history = self._fsm.history
        agreed = max(agreed, history.floor)
        indexes = [at for at in history.after(agreed) if at < question.index]
        first = 0
        end = len(indexes)
        while first < end:
            middle = (first + end) // 2
            asked = Question(indexes[middle], min(question.after, indexes[middle]))
            own = await self._ask(self._raft.id, asked)
            report = await self._ask(name, asked)
            if own is None or report is None or report.checksum is None:
                break
            if _is_same(own, report):
                first = middle + 1
                agreed = indexes[middle]
            else:
                end = middle
        return agreed

    async def _hand_over(self, reports: Reports, equal: set[ServerID]) -> None:
        """Let a member with a better copy lead: results and new members' states come from there."""
        raft = self._raft
        is_withheld = bool(reports[raft.id].condition)
        is_outvoted = self._is_majority(equal) and raft.id not in equal
        voters = raft.get_configuration().configuration.voters
        usable = [one for one in voters if one.id in reports and not reports[one.id].condition]
        candidates = [one for one in usable if one.id in equal] or usable
        if not (is_withheld or is_outvoted) or not candidates:
            return
        if not is_withheld and time.monotonic() < self._transfer_at:
            return
        self._transfer_at = time.monotonic() + _RETRY_SECONDS
        target = random.choice(candidates)  # noqa: S311 - no secret
        _log.warning(
            "%s: transferring leadership to %s, which has %s",
            raft.id,
            target.id,
            "the state of most members" if target.id in equal else "a usable copy of the state",
        )
        await raft.leadership_transfer_to_server(target.id, target.address)

    def _report(self, name: ServerID, agreed: Index) -> None:
        _log.error(
            "%s: the state of %s differs from that of the other members since log index %d. A"
            " command did not do the same on all members: a release has changed what it does, or it"
            " uses clocks, random numbers, files or the order of a set. Or a query has changed the"
            " state, or a snapshot of an earlier release of raft-http has. %s",
            self._raft.id,
            name,
            agreed + 1,
            REPAIR_ADVICE,
        )

    def _warn_of_results(self, name: ServerID, agreed: Index) -> None:
        now = time.monotonic()
        if now < self._warn_at.get(name, -math.inf):
            return
        self._warn_at[name] = now + _REMINDER_SECONDS
        _log.warning(
            "%s: %s has returned another result here than on %s. The members now compare their"
            " whole state, and report it if that differs. A result should depend only on the state"
            " and the arguments: sort what comes from a set",
            self._raft.id,
            self._fsm.describe_command_after(agreed),
            name,
        )


def _usable(reports: Reports) -> Reports:
    """Return the reports of members that use their copy, and know the checksum in question."""
    return {
        name: one for name, one in reports.items() if one.checksum is not None and not one.condition
    }


def _is_same(own: StateReport, other: StateReport) -> bool:
    """Return whether two copies have equal checksums, and equal results as far as they know."""
    has_results = own.results is not None and other.results is not None
    return own.checksum == other.checksum and (not has_results or own.results == other.results)
