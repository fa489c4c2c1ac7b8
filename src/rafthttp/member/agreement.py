"""`Agreement`: the leader compares what members know of the state, and whether their copies agree.

It asks each member what its program knows (`TypedFSM.digest`). When all know the same, and it is
not what is active, it writes an entry from which on all members use it. The commands of a new
leader wait for that first round (`TypedFSM.awaits_round`). A `Hold` puts the entry off.

It also collects the checksums of the same log entry for the `Judge`. After a member has taken a
snapshot, or when the judge needs it, it lets the checksums cover the whole state
(`state.replica.comparison`).
"""

from __future__ import annotations

import asyncio
import logging
import math
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from functools import cached_property
from typing import Any, Final

import msgspec

from rafthttp.features.cluster_state import ClusterState
from rafthttp.features.feature import Features
from rafthttp.http.incoming.handler import ForwardRequest, ForwardResponse
from rafthttp.http.layer import Layer
from rafthttp.http.removal import check_state_lost
from rafthttp.member.copies.disputes import Disputes
from rafthttp.member.copies.format_change import OUTDATED, UNCHECKED, UNFIT, FormatChange
from rafthttp.member.copies.guard import CopyGuard
from rafthttp.member.copies.judge import Judge, Sweep
from rafthttp.member.copies.reports import ANSWER_SECONDS, STATE, Question, StateReport
from rafthttp.member.releases.hold import Hold, Step, without_hold
from rafthttp.raft.errors import (
    ConfigurationChangeError,
    EntryTooLargeError,
    ForwardError,
    RaftError,
)
from rafthttp.raft.raft import Raft, check_changes_with
from rafthttp.raft.support.supervisor import Supervisor
from rafthttp.raft.types import Index, Leader, Server, ServerAddress, ServerID, State
from rafthttp.state.replica.comparison import StateDivider
from rafthttp.state.replica.dispute import Dispute
from rafthttp.state.replica.fsm import TypedFSM
from rafthttp.state.replica.whole_state import WholeState
from rafthttp.state.sessions.envelope import plain

_log = logging.getLogger("rafthttp.node")

WHOLE: Final = b"whole"
"""The body of the operation `STATE` that asks for a `WholeState` instead of a `StateReport`."""

CHECK: Final = b"check"
"""Also asks the member to repeat an outdated check for format 2."""

MIXED: Final = b"+"
"""Follows the digest of a member whose workers may not all run its program."""

_PAUSE_SECONDS: Final = 1.0
"""Between two rounds of questions."""

_FIRST_PAUSE_SECONDS: Final = 0.02
"""The same in a new cluster, whose first calls wait for the first round."""

_EAGER_SECONDS: Final = 5.0
"""How long a new leader keeps that pace if its program is not active: others may be starting."""

_HOLD_SECONDS: Final = 2.0
"""How long its commands wait if all members run its program, but one is not ready to activate it.
A member with workers needs about a second for that. `rafthttp release activate` waits as long."""

_SHORT_PAUSE_SECONDS: Final = 0.2
"""Between two rounds while this program is not active, because some calls wait for that, and new
fields are then reset; and while this member's copy is withheld, because commands wait until it has
passed on any leadership."""

_REMINDER_SECONDS: Final = 60.0

_REJOIN_SECONDS: Final = 60.0
"""How long an activation waits for a readmitted server to join: enough for a restart."""

_INACTIVE_SECONDS: Final = 30.0
_FIRST_INACTIVE_SECONDS: Final = 5.0
_INACTIVE_REMINDER_SECONDS: Final = 600.0
"""Until the leader warns that its program is not active; the same in a new cluster, whose calls
fail meanwhile; and until it warns again."""

_BRIEF_SWEEP_SECONDS: Final = 1.0
"""For the comparison before a change of members, which has a timeout of its own."""
_SWEEP_SECONDS: Final = 10.0
_SWEEP_ENTRY_SECONDS: Final = 0.0005
"""How long a copy reads for one entry of the comparison. A command behind the entry waits."""
_IDLE_SWEEPS_MAX: Final = 4
"""Comparisons without a command between them. Their entries could cause snapshots without end."""
_SWEEP_ENTRIES: Final = 500
"""A comparison counts once more for so many entries, so that a large idle state is read once."""
_SWEEP_PAUSE_FACTOR: Final = 4
"""After each part of the state, and after the whole, it pauses so many times as long as it took."""


_DECODER: Final = msgspec.msgpack.Decoder(StateReport)


class Agreement:
    """Asks the other members while this one leads.

    Args:
        raft: the server of this node.
        layer: asks other members.
        address_of: returns the address at which to dial a member now.
        fsm: this process's copies of the state machines.
        guard: knows the condition of this member's copy.
        features: learn what each round has shown of the members' programs.
        hold: of this member.

    Attributes:
        hold: delays activations for this member.
        deciding: a lock from the request for reports until the activation. Without it, a round
            could pass on a hold that `rafthttp release activate` has just ended.
    """

    def __init__(
        self,
        raft: Raft,
        layer: Layer,
        address_of: Callable[[Leader], ServerAddress],
        fsm: TypedFSM[Any],
        guard: CopyGuard,
        features: Features,
        hold: Hold,
    ) -> None:
        self.hold = hold
        self.deciding = asyncio.Lock()
        self._raft = raft
        self._layer = layer
        self._address_of = address_of
        self._fsm = fsm
        self._guard = guard
        self._features = features
        self._judge = Judge(raft, fsm, self._ask)
        self._disputes = Disputes(raft, fsm, self._ask)
        check_changes_with(raft, self._check_change)
        self._swept: Index = 0
        """The last command before the last comparison of the whole state began."""
        self._last_sweep = Sweep()
        self._idle_sweeps = 0
        self._is_sweep_due = asyncio.Event()
        self._index: Index = 0
        """Members are asked for the checksum that was the last one in the round before."""
        self._judged: Index = 0
        """They are asked for their results behind this command."""
        self._warn_at: float | None = None
        """When to warn that this program is not active."""
        self._term, self._leads_since = 0, -math.inf
        """The last term in which this member has led, and the time of its first round."""
        self._was_unused = False
        """Whether this program still waited for its first use in the last round."""
        self._sampled: Index = 0
        """`TypedFSM.changed_index` when this member last wrote an entry for a sample."""
        self._rejoining: dict[ServerID, tuple[Server, float]] = {}
        """Servers that were removed to join again, and until when they count as silent members."""

    @property
    def differing(self) -> Mapping[ServerID, Index]:
        """See `Judge.differing`. Only a leader knows them."""
        return self._judge.differing

    def start(self, tasks: Supervisor) -> None:
        """Start the background tasks. The member can serve without them."""
        tasks.keep("changes to format 2", self._follow_upgrades, is_needed=False)
        tasks.keep("compares the whole state", self._sweep_when_due, is_needed=False)
        tasks.keep("compares programs and copies", self._ask_again_and_again, is_needed=False)
        tasks.keep("looks for filled new fields", self.hold.filled.watch, is_needed=False)

    def repeat_check(self) -> None:
        """Check again that format 2 can keep the state, if the last check is outdated."""
        if self._fsm.rules.is_format_1:
            self._format.repeat_check()

    def report(self, body: bytes) -> bytes:
        """Return this member's `StateReport` for the body of a request, encoded."""
        if (question := Question.decode(body)) is not None:
            report = self._guard.report(self._offered, question)
            fields = report if question.knows_disputes else report.without_dispute()
            return msgspec.msgpack.encode(fields)
        report = self._guard.report(self._offered, Question(int(body) if body.isdigit() else 0))
        return msgspec.msgpack.encode(report[: 3 if self._fsm.rules.is_format_2 else 2])

    @property
    def _offered(self) -> bytes:
        """The digest of this member. A leader of any release activates nothing with a suffix."""
        fsm = self._fsm
        digest = self._format.digest if fsm.rules.is_format_1 else fsm.digest
        return (fsm.digest + MIXED if fsm.has_unlike_copies() else digest) + self.hold.suffix()

    @cached_property
    def _format(self) -> FormatChange:
        """The `FormatChange` of this member. Only a cluster in format 1 needs it."""
        return FormatChange(self._raft, self._fsm)

    async def _follow_upgrades(self) -> None:
        """Warn after each upgrade that the member cannot go back, also after an old backup."""
        fsm = self._fsm
        while True:
            await fsm.cluster_waiters.until(lambda: fsm.earlier_version)
            earlier = fsm.earlier_version
            while fsm.rules.earlier_version:
                if fsm.rules.is_format_1:
                    await self._format.run()
                await fsm.cluster_waiters.until(
                    lambda: fsm.rules.is_format_1 or not fsm.rules.earlier_version
                )
            fsm.earlier_version = 0
            version = f"version {ClusterState.version} of ClusterState"
            _log.warning(
                "%s: the cluster has changed to %s. No member can go back to an earlier release of"
                " raft-http that lacks this version. You need not do anything",
                self._raft.id,
                f"format 2 and {version}" if earlier == 1 else version,
            )

    async def _ask_again_and_again(self) -> None:
        while True:
            if self._raft.state is State.LEADER:
                try:
                    await self._ask_all()
                except EntryTooLargeError as error:
                    _log.warning(
                        "%s: this release cannot take effect, because the entry that describes it"
                        " is too large (%s). Raise entry_size_bytes_max",
                        self._raft.id,
                        error,
                    )
                    await self._pause(_REMINDER_SECONDS)
                except RaftError as error:  # another member leads, or will soon
                    _log.debug("%s: could not activate this release: %s", self._raft.id, error)
            else:
                self._judge, self._warn_at = Judge(self._raft, self._fsm, self._ask), None
                self._index = self._judged = self._fsm.history.index
            rules = self._fsm.rules
            may_activate = (rules.differ or rules.is_format_1) and not self.hold.suffix()
            is_urgent = may_activate or bool(self._guard.condition)
            pause = min(_SHORT_PAUSE_SECONDS, _PAUSE_SECONDS) if is_urgent else _PAUSE_SECONDS
            is_new = time.monotonic() < self._leads_since + _EAGER_SECONDS
            is_eager = not rules.active or (may_activate and rules.differ and is_new)
            await self._pause(_FIRST_PAUSE_SECONDS if is_eager else pause)

    async def _pause(self, seconds: float) -> None:
        """Sleep, but only briefly if commands wait for the next round."""
        raft, fsm = self._raft, self._fsm
        with suppress(TimeoutError):
            async with asyncio.timeout(seconds):
                await asyncio.sleep(_FIRST_PAUSE_SECONDS)
                await fsm.cluster_waiters.until(
                    lambda: raft.state is State.LEADER and fsm.awaits_round(raft.current_term)
                )

    async def _ask_all(self) -> None:
        raft, fsm, term = self._raft, self._fsm, self._raft.current_term
        if term != self._term:
            self._term, self._leads_since = term, time.monotonic()
        if fsm.awaits_round(term) and not self._guard.condition:
            await raft.read_index(timeout=ANSWER_SECONDS)  # the log may have later rules
        index = fsm.history.recent(self._index)
        question = Question(index, min(max(self._judged, fsm.history.floor), index))
        async with self.deciding:
            members, reports = await self._ask_others(question)
            if not await self._activate(reports, term) and self._waits_for_outdated_checks(reports):
                await self._repeat_checks(members)
            await self.hold.spread(self._digests(members, reports))
        self._warn_if_inactive(members, reports)
        answered = {one.id: report for one, report in zip(members, reports, strict=True) if report}
        answered[raft.id] = self._own_report(question)
        is_idle = self._index == fsm.history.index
        self._index, self._judged = fsm.history.index, index
        if not answered.keys() <= {one.id for one in raft.get_configuration().configuration}:
            return  # the members that stay must not outvote one that is being removed
        await self._disputes.record(index, answered)
        await self._judge.compare(question, answered, self._last_sweep)
        snapshot_index = max([fsm.snapshot_index, *(one.snapshot_index for one in reports if one)])
        if fsm.changed_index > self._swept:
            self._idle_sweeps = 0
        is_due = snapshot_index > self._swept and self._idle_sweeps < _IDLE_SWEEPS_MAX
        is_due = is_due or self._judge.sweep_from > self._swept
        if is_due and fsm.rules.is_format_2:
            self._is_sweep_due.set()
        if is_idle:
            await self._sample()
        programs: dict[str, bool | None] = {one.id: None for one in members}
        for server_id, report in answered.items():
            if not report.digest or report.digest.startswith(fsm.digest):
                programs[server_id] = bool(report.digest)
        for feature in self._features.by_name.values():
            await feature.lead(programs)

    async def _check_change(self, leaving: Server | None, force: bool) -> None:
        """Let a change of members neither end a hold, nor decide between copies."""
        if self.hold.is_held:
            async with self.deciding:
                if self.hold.is_held:  # an operator may have ended it meanwhile
                    members = self._raft.get_configuration().configuration
                    staying = [member for member in members if member != leaving]
                    await self.hold.ask(staying, Step.BEGIN, ANSWER_SECONDS)
        if (
            not force
            and self._fsm.rules.is_checked
            and self._fsm.changed_index > self._last_sweep.before
        ):
            await self._sweep_briefly()
        await self._disputes.check_change(leaving, force)
        if leaving is not None:
            self._rejoining.pop(leaving.id, None)
            if not force and self._fsm.rules.differ and leaving.id != self._raft.id:
                await self._note_readmission(leaving)

    async def _note_readmission(self, leaving: Server) -> None:
        """Expect a server back that has lost its state. It may be the last with the old release."""
        with suppress(ConfigurationChangeError):
            await check_state_lost(self._raft, leaving, ANSWER_SECONDS)
            self._rejoining[leaving.id] = (leaving, time.monotonic() + _REJOIN_SECONDS)

    @property
    def dispute(self) -> Dispute:
        """What this member knows of copies that differ."""
        return self._guard.dispute

    async def _ask_others(
        self, question: Question
    ) -> tuple[list[Server], list[StateReport | None]]:
        raft = self._raft
        configuration = raft.get_configuration().configuration
        members = [one for one in configuration if one.id != raft.id]
        for server, deadline in list(self._rejoining.values()):
            if time.monotonic() >= deadline:
                del self._rejoining[server.id]
            elif configuration.get(server.id) is None:
                members.append(server)
        return members, await asyncio.gather(*(self._ask(one.id, question) for one in members))

    async def _repeat_checks(self, members: Sequence[Server]) -> None:
        self.repeat_check()
        await asyncio.gather(*(self._request(member, CHECK) for member in members))

    async def _activate(self, reports: Sequence[StateReport | None], term: int) -> bool:
        """Write an activation if one is due, and return whether it was. Commands may then go on."""
        fsm = self._fsm
        if self._was_unused:  # the workers may only begin to attach now
            self._leads_since = time.monotonic()
        self._was_unused = fsm.waits_for_use
        activation = self._activation(reports, despite_hold=not fsm.rules.active)
        if activation is None:
            others = self._other_digests(reports)
            is_near = others in ({fsm.digest + MIXED}, {fsm.digest + UNCHECKED})
            if not is_near or time.monotonic() >= self._leads_since + _HOLD_SECONDS:
                self._let_commands_go(term)
            return False
        await self.write(activation, term)
        return True

    async def activation_despite_hold(self) -> tuple[bytes | None, list[str]]:
        """Return the activation that only a hold delays, or the other reasons against one."""
        deadline = time.monotonic() + _HOLD_SECONDS
        while True:
            members, reports = await self._ask_others(Question(0))
            if activation := self._activation(reports, despite_hold=True):
                return activation, []
            obstacles = self._obstacles(members, reports)
            if self._fsm.rules.differ and not obstacles:
                obstacles = ["the leader cannot use its copy, or checks for format 2 are under way"]
            if not obstacles or time.monotonic() >= deadline:
                return None, obstacles
            await self._repeat_checks(members)
            await asyncio.sleep(_SHORT_PAUSE_SECONDS)

    async def write(self, activation: bytes, term: int, seconds: float = ANSWER_SECONDS) -> None:
        """Replicate an activation, and let the commands go on that have waited for it."""
        activated_index = self._fsm.activated_index
        try:
            await self._raft.apply(plain(activation), timeout=seconds)
        except EntryTooLargeError:
            self._let_commands_go(term)
            raise
        self._let_commands_go(term)
        if self._fsm.activated_index > activated_index:
            _log.info(
                "%s: the new release is active from log index %d on",
                self._raft.id,
                self._fsm.activated_index,
            )

    def hold_commands_back(self) -> None:
        """Let new commands wait for an activation, or else for the next round."""
        self._fsm.asked_term = 0

    def _let_commands_go(self, term: int) -> None:
        were_waiting = self._fsm.awaits_round(term)
        self._fsm.asked_term = term
        if were_waiting:
            self._fsm.cluster_waiters.wake()

    async def _sample(self) -> None:
        """Let the checksums cover the last commands. A sample is only taken at an entry."""
        fsm, changed = self._fsm, self._fsm.changed_index
        if fsm.is_sampled or changed == self._sampled or self._guard.condition:
            return
        rules = fsm.rules
        is_due = time.time_ns() >= fsm.history.next_sample_ns
        if is_due and rules.is_checked and rules.refusal is None:
            _, entry = fsm.encode(ClusterState.compare, ([],), {})
            await self._raft.apply(plain(entry), timeout=ANSWER_SECONDS)
            self._sampled, self._index = changed, fsm.history.index

    def _activation(
        self, reports: Sequence[StateReport | None], *, despite_hold: bool
    ) -> bytes | None:
        """Return the entry that makes this program active, if all members run it."""
        rules, digest = self._fsm.rules, self._fsm.digest
        if not rules.differ or rules.refusal is not None or (rules.active and None in reports):
            return None
        if self._guard.condition:
            return None
        digests = {self._offered, *(one.digest for one in reports if one is not None)}
        if despite_hold:
            digests = set(map(without_hold, digests))
        if digests == {digest}:
            return rules.activation()
        checked = {digest, digest + OUTDATED, digest + UNFIT}
        must_stay = rules.is_format_1 and digest + UNFIT in digests and digests <= checked
        return self._format.activation() if must_stay else None

    def _waits_for_outdated_checks(self, reports: Sequence[StateReport | None]) -> bool:
        """Return whether nothing else keeps the cluster from changing to format 2."""
        return self._other_digests(reports) == {self._fsm.digest + OUTDATED}

    def _other_digests(self, reports: Sequence[StateReport | None]) -> set[bytes | None]:
        """Return what members offer besides this program. None stands for a silent member."""
        digests = {self._offered, *(one.digest if one else None for one in reports)}
        return digests - {self._fsm.digest}

    def _digests(
        self, members: Sequence[Server], reports: Sequence[StateReport | None]
    ) -> dict[ServerID, bytes | None]:
        """Return what each member offers, also this one. None stands for a silent member."""
        offered: dict[ServerID, bytes | None] = {self._raft.id: self._offered}
        for member, report in zip(members, reports, strict=True):
            offered[member.id] = report.digest if report else None
        return offered

    def _obstacles(
        self, members: Sequence[Server], reports: Sequence[StateReport | None]
    ) -> list[str]:
        """Name the members that keep this program from becoming active, apart from a hold."""
        digest = self._fsm.digest
        known = {
            None: "does not answer",
            digest + MIXED: "has a worker that runs another program (restart its web server)",
            digest + UNCHECKED: "has not yet checked its state for format 2",
            digest + UNFIT: "has a state that format 2 cannot keep (its log names the field)",
        }
        causes = []
        for server_id, offered in self._digests(members, reports).items():
            program = None if offered is None else without_hold(offered)
            if program not in (digest, digest + OUTDATED):
                causes.append(f"{server_id} {known.get(program, 'runs another program')}")
        return causes

    def _warn_if_inactive(
        self, members: Sequence[Server], reports: Sequence[StateReport | None]
    ) -> None:
        """Name the members that have kept this program from becoming active for long."""
        rules = self._fsm.rules
        now = time.monotonic()
        if not rules.differ or rules.refusal is not None:
            self._warn_at = None
            return
        if self._warn_at is None:
            self._warn_at = now + (_INACTIVE_SECONDS if rules.active else _FIRST_INACTIVE_SECONDS)
        if now < self._warn_at:
            return
        if causes := self._obstacles(members, reports):
            self._warn_at = now + _INACTIVE_REMINDER_SECONDS
            _log.warning(
                "%s: the program of this leader is not active yet, because %s. Until it is, %s."
                " Start the same program on every member, or remove a member that is gone. A"
                " default such as datetime.now() or uuid4() makes every process another program",
                self._raft.id,
                ", ".join(causes),
                "nothing new in it takes effect" if rules.active else "all calls fail",
            )

    async def _sweep_when_due(self) -> None:
        loop = asyncio.get_running_loop()
        while True:
            await self._is_sweep_due.wait()
            swept, self._swept = self._swept, self._fsm.history.index
            self._idle_sweeps += 1
            divider, began = StateDivider(self._fsm.rules), loop.time()
            try:
                entries = await self._sweep(divider, _SWEEP_PAUSE_FACTOR)
                self._last_sweep = Sweep(self._swept, self._fsm.history.index)
                self._idle_sweeps += entries // _SWEEP_ENTRIES
                pause = _SWEEP_PAUSE_FACTOR * (loop.time() - began)
            except RaftError as error:  # the next leader begins again
                self._swept, pause = swept, 0
                _log.debug("%s: could not compare the whole state: %s", self._raft.id, error)
            divider.release()
            await asyncio.sleep(pause)
            self._is_sweep_due.clear()  # the next round of questions decides again

    async def _sweep_briefly(self) -> None:
        """Compare as much of the state as a change of members can wait for. Samples miss much."""
        divider = StateDivider(self._fsm.rules)
        try:
            async with asyncio.timeout(_BRIEF_SWEEP_SECONDS):
                await self._sweep(divider, pause_factor=0)
        except (TimeoutError, RaftError):
            _log.info("%s has not compared the whole state before a change", self._raft.id)
        finally:
            divider.release()

    async def _sweep(self, divider: StateDivider, pause_factor: float) -> int:
        """Let all copies add their whole state to their checksums; return the number of entries."""
        fsm, entries = self._fsm, 0
        while fsm.rules.is_format_2:
            began = time.perf_counter()
            parts = divider.next_parts(fsm.rules, _SWEEP_ENTRY_SECONDS)
            if not parts:
                break
            # The leader reads each part twice: to divide the state, and to apply the entry.
            pause = pause_factor * 2 * (time.perf_counter() - began)
            _, entry = fsm.encode(ClusterState.compare, (parts,), {})
            await self._raft.apply(plain(entry), timeout=_SWEEP_SECONDS)
            entries += 1
            await asyncio.sleep(pause)
        self._index = fsm.history.index
        return entries

    async def _ask(self, server_id: ServerID, question: Question) -> StateReport | None:
        """Return what a member reports, which may be this one, or None if it does not answer."""
        question = msgspec.structs.replace(question, knows_disputes=True)
        if server_id == self._raft.id:
            return self._own_report(question)
        member = self._raft.get_configuration().configuration.get(server_id)
        if member is None:
            return None
        is_checked = self._fsm.rules.is_checked
        return await self._request(
            member, question.encode() if is_checked else b"%d" % question.index
        )

    def _own_report(self, question: Question) -> StateReport:
        return self._guard.report(self._offered, question)

    async def _request(self, member: Server, body: bytes) -> StateReport | None:
        address = self._address_of(Leader(member.id, member.address))
        try:
            response = await self._layer.forward(address, STATE, body, ANSWER_SECONDS)
        except ForwardError:
            return None
        if response.status == 503:  # it is starting or stopping
            return None
        try:
            return (
                _DECODER.decode(response.body) if response.status == 200 else StateReport(b"", None)
            )
        except msgspec.MsgspecError:  # of a later release
            return StateReport(b"", None)


async def answer_state_request(
    fsm: TypedFSM[Any],
    agreement: Callable[[], Agreement | None],
    request: ForwardRequest,
) -> ForwardResponse:
    """Answer a member that asks for a `StateReport`."""
    if request.body == WHOLE:
        return ForwardResponse(200, msgspec.msgpack.encode(WholeState.of(fsm)))
    running = agreement()
    if running is None:
        return ForwardResponse(503, b"the node is starting or stopping")
    if request.body == CHECK:
        running.repeat_check()
    return ForwardResponse(200, running.report(request.body))
