"""`Leases`: how long one process may rely on its claims, and which claims of others are abandoned.

No clock is compared with that of another process. Each process measures durations with its own:

1. A holder sends a renewal at the time s of its clock. When the renewal is confirmed, the holder
   relies on the lock until s + 0.9 ttl, and not from the time of the answer.
2. Another process sees this renewal in its copy of the state, so later than s. It counts one ttl
   from then on. If it sees no other renewal, it asks to remove the claim, and names the renewal.
3. The request has no effect if the claim was renewed meanwhile. So the claim is removed only when
   its holder has stopped relying on it, as long as no clock runs 10 % faster than another.

This module has no I/O. Its times are seconds of a clock that also runs while the machine is
suspended.
"""

from __future__ import annotations

import math
from dataclasses import dataclass
from typing import Final, NamedTuple

from rafthttp.state.locks import Locks

RELIED_ON: Final = 0.9
"""Part of a ttl for which a holder relies on a renewal. The rest is for differing clocks, and for
the time that the holder's code needs to stop."""

RENEWALS: Final = 3
"""Renewals in each ttl: one or two may fail before a lock is lost."""


@dataclass(eq=False, slots=True)
class Lease:
    """A claim of this process.

    Attributes:
        name: of the lock.
        fence: of the claim.
        ttl: of the claim, in seconds.
        valid_until: until when the process may rely on the claim.
        is_first: whether the claim was seen as the first in its queue. It remains the first until
            it is removed.
        is_removed: whether the claim was removed, or given up.
        was_seen: whether the claim was in this process's copy of the state, which may be behind.
    """

    name: str
    fence: int
    ttl: float
    valid_until: float
    is_first: bool
    is_removed: bool = False
    was_seen: bool = False

    def is_held(self, now: float) -> bool:
        """Whether this process holds the lock. No other process does then."""
        return self.is_first and not self.is_removed and now < self.valid_until


class Silence(NamedTuple):
    """The last renewal that was seen of a claim of another process.

    Attributes:
        renewed: its log index.
        since: when it was seen, by the clock of `Leases._heard`.
    """

    renewed: int
    since: float


class Abandoned(NamedTuple):
    """A claim that was not renewed for a ttl: the arguments of `Locks.expire`."""

    fence: int
    renewed: int


class Leases:
    """The claims of this process, and what it has seen of the others.

    Args:
        locks: this process's copy of the state.
    """

    def __init__(self, locks: Locks) -> None:
        self._locks = locks
        self._own: dict[int, Lease] = {}
        self._others: dict[int, Silence] = {}
        self._heard_renewed = 0
        self._heard_at = 0.0
        self._heard_before = 0.0
        self._renewed_at = 0.0

    def add(self, name: str, ttl: float, sent: float, answer: tuple[int, bool]) -> Lease:
        """Return the lease of a claim, from the answer to an `acquire` that was sent at `sent`."""
        fence, is_first = answer
        if not self._own:
            self._others.clear()
            self._heard_renewed, self._heard_at = fence, sent
            self._renewed_at = sent
        lease = self._own[fence] = Lease(name, fence, ttl, sent + RELIED_ON * ttl, is_first)
        return lease

    def drop(self, lease: Lease) -> None:
        """Forget a claim that was given up or lost."""
        lease.is_removed = True
        self._own.pop(lease.fence, None)

    def due(self, now: float) -> list[int]:
        """Return the claims to renew now; none if the last renewal was not long ago."""
        if now < self._renewed_at + self.renewal_seconds():
            return []
        self._renewed_at = now
        return list(self._own)

    def renewal_seconds(self) -> float:
        """Return the time between two renewals; infinite if there is nothing to renew."""
        return min((lease.ttl for lease in self._own.values()), default=math.inf) / RENEWALS

    def confirm(self, asked: list[int], kept: list[int], sent: float) -> None:
        """Note the answer to a renewal that was sent at `sent`."""
        remaining = set(kept)
        for fence in asked:
            lease = self._own.get(fence)
            if lease is None:
                continue
            if fence in remaining:
                lease.valid_until = max(lease.valid_until, sent + RELIED_ON * lease.ttl)
            else:
                lease.is_removed = True

    def look_up(self, lease: Lease) -> bool:
        """Look a claim up in the copy of the state. Return whether its waiting is over.

        Call this after the copy has changed.
        """
        if lease.fence in self._locks.claims:
            lease.was_seen = True
            lease.is_first = lease.is_first or self._locks.is_held(lease.name, lease.fence)
        elif lease.was_seen:
            lease.is_removed = True
        return lease.is_first or lease.is_removed

    def find_abandoned(self, now: float) -> list[Abandoned]:
        """Return claims that other processes have not renewed for a ttl.

        Call this several times in each ttl while there are own claims: a claim counts as renewed
        when a call sees the renewal. Without own claims, abandoned ones are in nobody's way.
        """
        if not self._own:
            return []
        heard = self._heard(now)
        others: dict[int, Silence] = {}
        abandoned: list[Abandoned] = []
        for fence, claim in self._locks.claims.items():
            if fence in self._own:
                continue
            silence = self._others.get(fence)
            if silence is None or silence.renewed != claim.renewed:
                silence = Silence(claim.renewed, heard)
            elif heard - silence.since >= claim.ttl:
                abandoned.append(Abandoned(fence, claim.renewed))
            others[fence] = silence
        self._others = others
        return abandoned

    def _heard(self, now: float) -> float:
        """Return the time for which this process has heard from the cluster.

        Without a leader nobody can renew, and that is no sign that a process has ended. So this
        clock stops when the own renewals do not appear in time.
        """
        claims = self._locks.claims
        renewed = max((claims[fence].renewed for fence in self._own if fence in claims), default=0)
        heard = self._heard_before + min(now - self._heard_at, 1.5 * self.renewal_seconds())
        if renewed > self._heard_renewed:
            self._heard_renewed, self._heard_at, self._heard_before = renewed, now, heard
        return heard
