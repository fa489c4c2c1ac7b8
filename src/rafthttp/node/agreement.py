"""`Agreement`: the leader compares what members know of the state, and whether their copies agree.

It asks each member what its program knows (`TypedFSM.digest`). When all know the same, and it is
not what is active, it writes an entry from which on all members use it.

It also compares the checksums of the same log entry (`History`). The checksums of two members are
equal up to one entry, and differ from there on, so a binary search finds it. After a member
has taken a snapshot, it lets the checksums cover the whole state (`state.replica.comparison`). A
leader whose own copy differs from that of a quorum lets one of them lead.
"""

from __future__ import annotations

import asyncio
import logging
import math
import random
import time
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final, NamedTuple

import msgspec

from rafthttp.http.incoming.handler import ForwardRequest, ForwardResponse
from rafthttp.http.layer import Layer
from rafthttp.node.format_change import OUTDATED, UNCHECKED, UNFIT, FormatChange
from rafthttp.raft.errors import EntryTooLargeError, ForwardError, RaftError
from rafthttp.raft.raft import Raft
from rafthttp.raft.support.supervisor import Supervisor
from rafthttp.raft.types import Index, Leader, Server, ServerAddress, ServerID, State
from rafthttp.state.builtin.state import ClusterState
from rafthttp.state.replica.comparison import StateDivider
from rafthttp.state.replica.fsm import TypedFSM
from rafthttp.state.replica.whole_state import WholeState
from rafthttp.state.sessions.envelope import plain

_log = logging.getLogger("rafthttp.node")

STATE: Final = "state"
"""The operation that asks a member for its `StateReport`. The body is a log index in decimal
digits, `WHOLE` or `CHECK`."""

WHOLE: Final = b"whole"
"""Asks for a `WholeState` instead."""

CHECK: Final = b"check"
"""Also asks the member to repeat an outdated check for format 2."""

MIXED: Final = b"+"
"""Follows the digest of a member whose workers may not all run its program."""

_PAUSE_SECONDS: Final = 1.0
"""Between two rounds of questions."""

_FIRST_PAUSE_SECONDS: Final = 0.02
"""The same in a new cluster, whose first calls wait for the first round."""

_FORMAT_1_PAUSE_SECONDS: Final = 0.2
"""The same while format 1 is active, because some calls wait for format 2."""

_ANSWER_SECONDS: Final = 1.0
_REMINDER_SECONDS: Final = 60.0
_RETRY_SECONDS: Final = 10.0
"""After a failed transfer of leadership, which makes commands wait."""

_INACTIVE_SECONDS: Final = 30.0
_FIRST_INACTIVE_SECONDS: Final = 5.0
_INACTIVE_REMINDER_SECONDS: Final = 600.0
"""Until the leader warns that its program is not active; the same in a new cluster, whose calls
fail meanwhile; and until it warns again."""

_SWEEP_SECONDS: Final = 10.0
_SWEEP_ENTRY_SECONDS: Final = 0.0005
"""How long a copy reads for one entry of the comparison. A command behind the entry waits."""
_IDLE_SWEEPS_MAX: Final = 4
"""Comparisons without a command between them. Their entries could cause snapshots without end."""
_SWEEP_ENTRIES: Final = 500
"""A comparison counts once more for so many entries, so that a large idle state is read once."""
_SWEEP_PAUSE_FACTOR: Final = 4
"""After each part of the state, and after the whole, it pauses so many times as long as it took."""


class StateReport(NamedTuple):
    """What a member says of its copy of the state.

    Attributes:
        digest: of what its program knows; b"" without a `StateMachine`.
        checksum: at the index that the leader asked for, or None if it does not know it.
        snapshot_index: of its last snapshot. It is left out until format 2 is active, as earlier
            releases cannot read it.
    """

    digest: bytes
    checksum: int | None
    snapshot_index: int = 0


_DECODER: Final = msgspec.msgpack.Decoder(StateReport)


class Agreement:
    """Asks the other members while this one leads.

    Args:
        raft: the server of this node.
        layer: asks other members.
        address_of: returns the address at which to dial a member now.
        fsm: this process's copies of the state machines.

    Attributes:
        differing: the members whose state differs from that of most members, with the last log
            index at which it was known to be the same. Only a leader knows them.
    """

    def __init__(
        self,
        raft: Raft,
        layer: Layer,
        address_of: Callable[[Leader], ServerAddress],
        fsm: TypedFSM[Any],
    ) -> None:
        self._raft = raft
        self._layer = layer
        self._address_of = address_of
        self._fsm = fsm
        self._format = FormatChange(raft, fsm)
        self._swept: Index = 0
        """The last command before the last comparison of the whole state began."""
        self._idle_sweeps = 0
        self._is_sweep_due = asyncio.Event()
        self._index: Index = 0
        """Members are asked for the checksum that was the last one in the round before."""
        self._agreed: dict[ServerID, Index] = {}
        """The last index at which a member was known to have the state of this one."""
        self._transfer_at = -math.inf
        """The earliest time for the next attempt to transfer leadership."""
        self._warn_at: float | None = None
        """When to warn that this program is not active."""
        self.differing: Mapping[ServerID, Index] = {}

    def start(self, tasks: Supervisor) -> None:
        """Start the background tasks. The member can serve without them."""
        tasks.keep("changes to format 2", self._format.run, is_needed=False)
        tasks.keep("compares the whole state", self._sweep_when_due, is_needed=False)
        tasks.keep("compares programs and copies", self._ask_again_and_again, is_needed=False)

    def repeat_check(self) -> None:
        """Check again that format 2 can keep the state, if the last check is outdated."""
        self._format.repeat_check()

    def report(self, index: Index) -> bytes:
        """Return this member's `StateReport`, encoded."""
        fsm = self._fsm
        report = StateReport(self._offered, fsm.history.checksum_at(index), fsm.snapshot_index)
        return msgspec.msgpack.encode(report if fsm.rules.is_format_2 else report[:2])

    @property
    def _offered(self) -> bytes:
        """The digest of this member. A leader of any release activates nothing with `MIXED`."""
        fsm = self._fsm
        return fsm.digest + MIXED if fsm.has_unlike_copies() else self._format.digest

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
                    await asyncio.sleep(_REMINDER_SECONDS)
                except RaftError as error:  # another member leads, or will soon
                    _log.debug("%s: could not activate this release: %s", self._raft.id, error)
            else:
                self.differing, self._agreed, self._warn_at = {}, {}, None
            rules = self._fsm.rules
            pause = _FORMAT_1_PAUSE_SECONDS if rules.is_format_1 else _PAUSE_SECONDS
            await asyncio.sleep(pause if rules.active else _FIRST_PAUSE_SECONDS)

    async def _ask_all(self) -> None:
        raft, fsm, index = self._raft, self._fsm, self._index
        members = [one for one in raft.get_configuration().configuration if one.id != raft.id]
        reports = await asyncio.gather(*(self._ask(member, index) for member in members))
        activation = self._activation(reports)
        if activation is not None:
            await raft.apply(plain(activation), timeout=_ANSWER_SECONDS)
        elif self._waits_for_outdated_checks(reports):
            self.repeat_check()
            await asyncio.gather(*(self._request(member, CHECK) for member in members))
        self._warn_if_inactive(members, reports)
        await self._compare(index, members, reports)
        self._index = fsm.history.index
        snapshot_index = max([fsm.snapshot_index, *(one.snapshot_index for one in reports if one)])
        if fsm.changed_index > self._swept:
            self._idle_sweeps = 0
        is_due = snapshot_index > self._swept and self._idle_sweeps < _IDLE_SWEEPS_MAX
        if is_due and fsm.rules.is_format_2:
            self._is_sweep_due.set()

    def _activation(self, reports: Sequence[StateReport | None]) -> bytes | None:
        """Return the entry that makes this program active, if all members run it."""
        rules, digest = self._fsm.rules, self._fsm.digest
        if not rules.differ or rules.refusal is not None or (rules.active and None in reports):
            return None
        digests = {self._offered, *(one.digest for one in reports if one is not None)}
        if digests == {digest}:
            return rules.activation()
        checked = {digest, digest + OUTDATED, digest + UNFIT}
        return rules.old_activation() if digest + UNFIT in digests and digests <= checked else None

    def _waits_for_outdated_checks(self, reports: Sequence[StateReport | None]) -> bool:
        """Return whether nothing else keeps the cluster from changing to format 2."""
        digest = self._fsm.digest
        digests = {self._offered, *(one.digest if one else None for one in reports)}
        return digests - {digest} == {digest + OUTDATED}

    def _warn_if_inactive(
        self, members: Sequence[Server], reports: Sequence[StateReport | None]
    ) -> None:
        """Name the members that have kept this program from becoming active for long."""
        rules, digest, now = self._fsm.rules, self._fsm.digest, time.monotonic()
        if not rules.differ or rules.refusal is not None:
            self._warn_at = None
            return
        if self._warn_at is None:
            self._warn_at = now + (_INACTIVE_SECONDS if rules.active else _FIRST_INACTIVE_SECONDS)
        if now < self._warn_at:
            return
        known = {
            None: "does not answer",
            digest + MIXED: "has a worker that runs another program (restart its web server)",
            digest + UNCHECKED: "has not yet checked its state for format 2",
            digest + UNFIT: "has a state that format 2 cannot keep (its log names the field)",
        }
        offered: dict[ServerID, bytes | None] = {self._raft.id: self._offered}
        for member, report in zip(members, reports, strict=True):
            offered[member.id] = report.digest if report else None
        causes = [
            f"{server_id} {known.get(one, 'runs another program')}"
            for server_id, one in offered.items()
            if one not in (digest, digest + OUTDATED)
        ]
        if causes:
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
                entries = await self._sweep(divider)
                self._idle_sweeps += entries // _SWEEP_ENTRIES
                pause = _SWEEP_PAUSE_FACTOR * (loop.time() - began)
            except RaftError as error:  # the next leader begins again
                self._swept, pause = swept, 0
                _log.debug("%s: could not compare the whole state: %s", self._raft.id, error)
            divider.release()
            await asyncio.sleep(pause)
            self._is_sweep_due.clear()  # the next round of questions decides again

    async def _sweep(self, divider: StateDivider) -> int:
        """Let all copies add their whole state to their checksums; return the number of entries."""
        fsm, entries = self._fsm, 0
        while fsm.rules.is_format_2:
            began = time.perf_counter()
            parts = divider.next_parts(fsm.rules, _SWEEP_ENTRY_SECONDS)
            if not parts:
                break
            # The leader reads each part twice: to divide the state, and to apply the entry.
            pause = _SWEEP_PAUSE_FACTOR * 2 * (time.perf_counter() - began)
            _, entry = fsm.encode(ClusterState.compare, (parts,), {})
            await self._raft.apply(plain(entry), timeout=_SWEEP_SECONDS)
            entries += 1
            await asyncio.sleep(pause)
        self._index = fsm.history.index
        return entries

    async def _ask(self, member: Server, index: Index) -> StateReport | None:
        """Return what a member reports, or None if it does not answer."""
        return await self._request(member, str(index).encode())

    async def _request(self, member: Server, body: bytes) -> StateReport | None:
        address = self._address_of(Leader(member.id, member.address))
        try:
            response = await self._layer.forward(address, STATE, body, _ANSWER_SECONDS)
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

    async def _compare(
        self, index: Index, members: Sequence[Server], reports: Sequence[StateReport | None]
    ) -> None:
        """Find the members whose checksum is not that of most members."""
        own = self._fsm.history.checksum_at(index)
        if own is None:
            return
        checksums = {self._raft.id: own}
        for member, report in zip(members, reports, strict=True):
            if report is None or report.checksum is None:
                continue
            checksums[member.id] = report.checksum
            if report.checksum == own:
                self._agreed[member.id] = index
            elif member.id not in self.differing and self._raft.id not in self.differing:
                self._agreed[member.id] = await self._last_agreed(member, index)
        counts = Counter(checksums.values())
        usual = max(counts, key=lambda checksum: (counts[checksum], checksum == own))
        differing: dict[ServerID, Index] = {}
        for server_id, checksum in checksums.items():
            if checksum == usual:
                continue
            others = (self._agreed.get(one, 0) for one in checksums if checksums[one] == usual)
            agreed = max(others) if server_id == self._raft.id else self._agreed.get(server_id, 0)
            differing[server_id] = agreed
            if server_id not in self.differing:
                self._report(server_id, agreed)
        known = {one: at for one, at in self.differing.items() if one not in checksums}
        self.differing = known | differing
        if own != usual:
            await self._transfer_leadership({one for one in checksums if checksums[one] == usual})

    async def _transfer_leadership(self, equal: set[ServerID]) -> None:
        """Let one of some members with equal copies lead, if they are a quorum.

        Reads and the snapshots for new members come from the leader's copy.
        """
        raft = self._raft
        voters = raft.get_configuration().configuration.voters
        candidates = [one for one in voters if one.id in equal]
        if 2 * len(candidates) <= len(voters) or time.monotonic() < self._transfer_at:
            return
        self._transfer_at = time.monotonic() + _RETRY_SECONDS
        target = random.choice(candidates)  # noqa: S311 - no secret
        _log.warning(
            "%s: transferring leadership to %s, which has the state of most members",
            raft.id,
            target.id,
        )
        await raft.leadership_transfer_to_server(target.id, target.address)

    async def _last_agreed(self, member: Server, index: Index) -> Index:
        """Return the last index at which a member had the checksum of this one."""
        history = self._fsm.history
        agreed = max(self._agreed.get(member.id, 0), history.floor)
        indexes = [at for at, *_ in history.after(agreed) if at < index]
        first, end = 0, len(indexes)  # the answer is before `end`
        while first < end:
            middle = (first + end) // 2
            report = await self._ask(member, indexes[middle])
            if report is None or report.checksum is None:
                break
            if report.checksum == history.checksum_at(indexes[middle]):
                first, agreed = middle + 1, indexes[middle]
            else:
                end = middle
        return agreed

    def _report(self, server_id: ServerID, agreed: Index) -> None:
        _log.error(
            "%s: the state of %s differs from that of the other members since log index %d. A"
            " command did not do the same on all members: it must not use clocks, random numbers,"
            " files or the order of a set. Or a query has changed the state, or a snapshot of an"
            " earlier release of raft-http has. Correct the cause. Then stop %s, delete its data"
            " directory, and start it again: it gets the state of the leader",
            self._raft.id,
            server_id,
            agreed + 1,
            server_id,
        )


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
    return ForwardResponse(200, running.report(int(request.body) if request.body.isdigit() else 0))
