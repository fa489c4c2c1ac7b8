"""A leader's side of host leases: who gets one, and which commits wait for the holders.

`host_leases.py` has the rules and their proof.
"""

from __future__ import annotations

from bisect import bisect_right
from enum import Enum
from typing import Final, NamedTuple

from rafthttp.raft.core.replication import Progress
from rafthttp.raft.core.server import ServerState
from rafthttp.raft.support.backoff import backoff
from rafthttp.raft.types import Index, ServerID

LEASE_NS: Final = 100_000_000
"""By the holder's clock. All releases must agree on it, as each leader honours the others'."""
HOLD_NS: Final = 110_000_000
"""The same by any other clock, which may be a tenth faster."""

_LATE_NS: Final = 10_000_000
"""An acknowledgement is late if it comes so long after the quorum's. Batches alone take 2 ms."""
_BEHIND_NS: Final = 25_000_000
"""A member that lacks what the quorum had so long ago gets no lease. So a write waits 135 ms."""
_CREDIT_MAX: Final = 6
_LATE_COST: Final = 2
"""Three late acknowledgements in a row end the renewals, and three timely ones bring them back."""
_BAR_NS: Final = 500_000_000
_BAR_NS_MAX: Final = 30_000_000_000
_FORGIVEN_NS: Final = 10_000_000_000
"""A bar doubles if the member stalls writes again within this time after the last one."""


class Refusal(Enum):
    """Why a member gets no lease now."""

    NOT_READY = "the leader is new, restores a backup or changes the members"
    SLOW = "it acknowledges entries over 10 ms later than the quorum. Check its disk and network"
    STALLED = "it has stalled writes a short time ago. Check whether its process pauses"
    CLOCK = "its clock is behind the time in the log"


class _Grant(NamedTuple):
    member: ServerID
    until_ns: int
    horizon_ns: int


class Holders:
    """The leases that one leadership honours.

    Attributes:
        held: the uncommitted entries that each holder must have before their commit, ascending.
        until_ns: by holder, when its last lease has certainly ended.
        horizon_ns: the lowest horizon of all leases; None without any.
    """

    __slots__ = (
        "_bars",
        "_credit",
        "_grants",
        "_peers",
        "_quorum_indexes",
        "_quorum_ns",
        "_server",
        "held",
        "horizon_ns",
        "until_ns",
    )

    def __init__(self, server: ServerState, peers: dict[ServerID, Progress]) -> None:
        self._server = server
        self._peers = peers
        self._grants: list[_Grant] = []
        """All that still run: a holder that missed an answer goes on with its earlier horizon."""
        self._credit: dict[ServerID, int] = {}
        self._bars: dict[ServerID, tuple[int, int]] = {}
        """Until when a member gets no lease, and how many such bars it has had in a row."""
        self._quorum_ns: list[int] = [server.now_ns]
        self._quorum_indexes: list[Index] = [server.commit_index]
        """What a quorum has had since each of those times."""
        self.held: list[Index] = []
        self.until_ns: dict[ServerID, int] = {}
        self.horizon_ns: int | None = None

    def add(self, member: ServerID, horizon_ns: int, now_ns: int) -> None:
        """Honour a lease that was requested before now."""
        self._keep([*self._grants, _Grant(member, now_ns + HOLD_NS, horizon_ns)], now_ns)

    def _keep(self, grants: list[_Grant], now_ns: int) -> None:
        self._grants = [one for one in grants if now_ns < one.until_ns]
        self.horizon_ns = min([one.horizon_ns for one in self._grants], default=None)
        for one in self._grants:
            self.until_ns[one.member] = max(self.until_ns.get(one.member, 0), one.until_ns)

    def expire(self) -> bool:
        """Forget the leases that have ended, and return whether there were any."""
        now_ns = self._server.now_ns
        ended = [member for member, until_ns in self.until_ns.items() if until_ns <= now_ns]
        for member in ended:
            del self.until_ns[member]
            if self.held and self._match(member) < self._quorum_had(now_ns - _BEHIND_NS):
                barred_ns, count = self._bars.get(member, (0, 0))
                count = count if now_ns < barred_ns + _FORGIVEN_NS else 0
                self._bars[member] = now_ns + backoff(_BAR_NS, _BAR_NS_MAX, count), count + 1
        self._keep(self._grants, now_ns)
        return bool(ended)

    def on_configuration(self) -> None:
        """Hold the configuration that was just appended, if it removes a holder."""
        members = self._server.members
        if any(members.latest.get(member) is None for member in self.until_ns):
            self.held.append(members.latest_index)

    def is_awaited(self, progress: Progress) -> bool:
        """Return whether a commit will wait for entries that this peer was not sent yet."""
        return bool(self.held) and self.held[-1] >= progress.next and progress.peer in self.until_ns

    def limit(self, quorum_index: Index) -> Index:
        """Return how far the holders let the log be committed, given what a quorum has."""
        server, held = self._server, self.held
        if quorum_index > self._quorum_indexes[-1]:
            self._quorum_ns.append(server.now_ns)
            self._quorum_indexes.append(quorum_index)
            old = bisect_right(self._quorum_ns, server.now_ns - _BEHIND_NS) - 1
            if old > 0:
                del self._quorum_ns[:old], self._quorum_indexes[:old]
        index = quorum_index
        if held:
            for member in self.until_ns:
                lacking = bisect_right(held, self._match(member))
                if lacking < len(held):
                    index = min(index, held[lacking] - 1)
            del held[: bisect_right(held, index)]
        return index

    def _match(self, member: ServerID) -> Index:
        """Return what a holder has. One that is being removed has nothing, also the leader."""
        server, progress = self._server, self._peers.get(member)
        if progress is not None:
            return progress.match
        return 0 if server.members.latest.get(member) is None else server.log.last_index

    def _quorum_had(self, at_ns: int) -> Index:
        count = bisect_right(self._quorum_ns, at_ns)
        return self._quorum_indexes[count - 1] if count else 0

    def acknowledged(self, peer: ServerID, index: Index) -> None:
        """Note whether a write would have waited long for this peer, also if it has no lease."""
        is_late = index <= self._quorum_had(self._server.now_ns - _LATE_NS)
        credit = self._credit.get(peer, 0) + (-_LATE_COST if is_late else 1)
        self._credit[peer] = max(-_LATE_COST, min(credit, _CREDIT_MAX))

    def refusal(self, peer: ServerID, now_ns: int) -> Refusal | None:
        """Return why a lease for this peer would slow the others. One not yet timed is `SLOW`."""
        if now_ns < self._bars.get(peer, (0, 0))[0]:
            return Refusal.STALLED
        is_behind = self._match(peer) < self._quorum_had(now_ns - _BEHIND_NS)
        return Refusal.SLOW if is_behind or self._credit.get(peer, 0) <= 0 else None
