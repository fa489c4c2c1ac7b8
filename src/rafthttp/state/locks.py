"""`Locks`: who holds and awaits each lock.

These are the rules that every copy of the state follows. They know no clock: a claim counts as
abandoned when some process has counted one ttl without a renewal (`Leases`), and says so here.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from rafthttp.state.machine import StateMachine, command

_WITHDRAWN_MAX: Final = 10_000
"""Enough for a member that is paused for 10 s while clients take 1,000 locks a second."""


@dataclass
class Claim:
    """A place in the queue for a lock. The first in the queue holds the lock.

    Attributes:
        name: of the lock.
        owner: who asked for it, for people: the id of a node.
        request: a random name of the request, so that a repeated one gets the same place.
        ttl: seconds without a renewal after which others may remove the claim.
        renewed: log index of the last renewal.
        since: when it was asked for, in milliseconds since 1970 by the leader's clock; 0 if the
            cluster had a member of an earlier release then.
    """

    name: str
    owner: str
    request: str
    ttl: float
    renewed: int
    since: int = 0


class Locks(StateMachine):
    """The claims for all locks.

    A claim is known by its fence, the log index of its first `acquire`. So later holders of a lock
    have higher fences, also after a backup was restored.
    """

    claims: dict[int, Claim]
    """By their fences."""
    queues: dict[str, list[int]]
    """Fences for each lock, in the order of the requests. No queue is empty."""
    withdrawn: dict[str, None]
    """The last requests that `withdraw` was called for, the oldest first."""

    @command
    def acquire(self, name: str, owner: str, request: str, ttl: float) -> tuple[int, bool]:
        """Take the lock, or the last place in its queue. Return the fence, and whether it is held.

        The same request again renews its claim.
        """
        if request in self.withdrawn:
            return self.entry.index, False
        queue = self.queues.setdefault(name, [])
        for fence in queue:
            if self.claims[fence].request == request:
                self.claims[fence].renewed = self.entry.index
                return fence, fence == queue[0]
        fence = self.entry.index
        since = round(self.entry.time.timestamp() * 1000) if self.entry.version >= 3 else 0
        self.claims[fence] = Claim(name, owner, request, ttl, fence, since)
        queue.append(fence)
        return fence, fence == queue[0]

    @command
    def renew(self, fences: list[int]) -> list[int]:
        """Renew claims. Return those that still exist."""
        kept = [fence for fence in fences if fence in self.claims]
        for fence in kept:
            self.claims[fence].renewed = self.entry.index
        return kept

    @command
    def release(self, name: str, request: str) -> None:
        """Give the claim of this request up, if there is one."""
        for fence in self.queues.get(name, ()):
            if self.claims[fence].request == request:
                self._remove(fence)
                return

    @command
    def withdraw(self, name: str, request: str) -> None:
        """Release a claim, and let a later `acquire` of this request take nothing.

        1. A client sends `acquire` to a member that is paused.
        2. The client takes and releases the lock through another member.
        3. The first member goes on, and proposes the `acquire`.
        """
        self.release(name, request)
        self.withdrawn[request] = None
        if len(self.withdrawn) > _WITHDRAWN_MAX:
            del self.withdrawn[next(iter(self.withdrawn))]

    @command
    def expire(self, fence: int, renewed: int) -> bool:
        """Remove a claim whose last renewal is still the one at the log index `renewed`.

        The claim may have been renewed since this was sent; then it stays. Return whether it was
        removed.
        """
        claim = self.claims.get(fence)
        if claim is None or claim.renewed != renewed:
            return False
        self._remove(fence)
        return True

    def is_held(self, name: str, fence: int) -> bool:
        """Whether the claim with this fence holds the lock."""
        queue = self.queues.get(name)
        return queue is not None and queue[0] == fence

    def _remove(self, fence: int) -> None:
        claim = self.claims.pop(fence)
        queue = self.queues[claim.name]
        queue.remove(fence)
        if not queue:
            del self.queues[claim.name]
