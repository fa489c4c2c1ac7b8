"""`LockKeeper`: takes locks for this process, renews them, and gives them back.

`Leases` decides for how long a lock is held. This module sends the commands, watches the clock, and
cancels a block of code whose lock is lost.
"""

from __future__ import annotations

import asyncio
import math
import os
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager, suppress
from typing import Any, Final

from rafthttp.raft.errors import (
    ConfigError,
    LockLostError,
    Outcome,
    RaftError,
    ShutdownError,
    TimedOutError,
)
from rafthttp.raft.runtime.clock import boot_ns
from rafthttp.state.cluster import ClusterState
from rafthttp.state.cluster_client import ClusterClient
from rafthttp.state.leases import RELIED_ON, RENEWALS, Abandoned, Lease, Leases

TTL_SECONDS_MIN: Final = 0.5
"""The shortest ttl. Three renewals must fit into it, and an election takes 0.1 s or more."""

_LOOKS: Final = 4
"""How often this process looks for abandoned claims between two of its renewals. So it removes them
at most a sixth of a ttl late."""

_CLOSE_SECONDS_MAX: Final = 5.0
"""How long a stop waits for cancelled blocks of code to end. Later their locks expire."""


def read_clock() -> float:
    """Return the seconds of a clock that nobody sets, and that goes on during a suspension."""
    return boot_ns() / 1e9


def check_ttl(ttl: float) -> None:
    """Check the ttl of a lock.

    Raises:
        ConfigError: it is too small.
    """
    if not ttl >= TTL_SECONDS_MIN:
        raise ConfigError(f"ttl is {ttl}; it must be at least {TTL_SECONDS_MIN}")


def check_timeout(timeout: float | None) -> None:
    """Check the time to wait for a lock.

    Raises:
        ConfigError: it is negative.
    """
    if timeout is not None and not timeout >= 0:
        raise ConfigError(f"timeout is {timeout}; it must be at least 0")


def why_lost(name: str, ttl: float) -> str:
    """Return the text of a `LockLostError`."""
    return (
        f"the lock {name} was lost: it was not renewed for {RELIED_ON * ttl:g} s, and another"
        " process may hold it now"
    )


class Lock:
    """A lock that this process holds.

    Args:
        name: see below.
        fence: see below.
        is_lost: returns whether the lock is lost. By default it never is, as in a unit test.

    Attributes:
        name: of the lock.
        fence: the fencing number, which is higher for each later holder of this lock. Pass it to
            whatever you write to, and let that refuse numbers lower than the highest it has seen.
    """

    def __init__(self, name: str, fence: int, is_lost: Callable[[], bool] = lambda: False) -> None:
        self.name = name
        self.fence = fence
        self._is_lost = is_lost

    def __repr__(self) -> str:
        return f"Lock({self.name!r}, fence={self.fence})"

    @property
    def lost(self) -> bool:
        """Whether another process may hold the lock. Threads ask this: nothing can cancel them."""
        return self._is_lost()


class LockKeeper:
    """The locks of this process, during one run of its node.

    Args:
        cluster: the state that has all locks.
        owner: id of the node, which other processes show to people.
        timeout: seconds for a command.
    """

    def __init__(self, cluster: ClusterClient, owner: str, timeout: float) -> None:
        self.leases = Leases(cluster.state)
        self.cluster = cluster
        self._owner = owner
        self._timeout = timeout
        self._blocks: set[LockBlock] = set()
        self._releases: dict[asyncio.Task[None], str] = {}
        """With the names of their locks."""
        self._removing: set[Abandoned] = set()
        self._has_changed = asyncio.Event()
        """Wakes up `run` for a new claim, and `close` when a block ends."""
        self._next_look = math.inf
        """When `run` wakes up by itself."""
        self.is_closed = False

    async def take(self, block: LockBlock) -> Lease:
        """Take a lock for a block of code, or wait until it is free.

        Raises:
            RaftError: the lock was not taken.
        """
        if block.timeout == 0:
            await self.wait_released(block.name)
        elif self._releases:
            await asyncio.sleep(0)  # a release that was just begun is sent first, in the same batch
        deadline = math.inf
        while True:
            lease = await self._acquire(block)
            if deadline == math.inf and block.timeout is not None:
                deadline = read_clock() + block.timeout
            try:
                if await self._wait_held(lease, deadline):
                    if self.is_closed:
                        raise ShutdownError(f"{self._owner} is stopping")
                    self._blocks.add(block)
                    return lease
            except BaseException:
                self.leases.drop(lease)
                raise
            self.leases.drop(lease)
            if read_clock() >= deadline:
                raise TimedOutError(self._why_waiting(block), outcome=Outcome.DEFINITE)
            # The claim was not renewed in time. If it is still there, this finds it again.

    def give_back(self, block: LockBlock, lease: Lease | None) -> None:
        """Release a lock in the background, or the place in its queue."""
        if lease is not None:
            self.leases.drop(lease)
        self._blocks.discard(block)
        if self.is_closed:
            self._has_changed.set()
        release = asyncio.create_task(self._release(block))
        self._releases[release] = block.name
        release.add_done_callback(self._releases.pop)

    async def wait_released(self, name: str) -> None:
        """Wait for the releases of a lock that are under way, for at most the time of a command."""
        if releases := [task for task, lock in self._releases.items() if lock == name]:
            await asyncio.wait(releases, timeout=self._timeout)

    async def run(self) -> None:
        """Renew claims, and remove those that other processes have abandoned, until cancelled."""
        async with asyncio.TaskGroup() as calls:
            while True:
                self._has_changed.clear()
                now = read_clock()
                interval = self.leases.renewal_seconds()
                if fences := self.leases.due(now):
                    calls.create_task(self._renew(fences, now, RENEWALS * interval))
                for abandoned in self.leases.find_abandoned(now):
                    if abandoned not in self._removing:
                        self._removing.add(abandoned)
                        calls.create_task(self._remove(abandoned, RENEWALS * interval))
                pause = interval / _LOOKS
                for block in self._blocks:
                    pause = min(pause, block.check(now))
                self._next_look = now + pause
                with suppress(TimeoutError):
                    async with asyncio.timeout(None if pause == math.inf else pause):
                        await self._has_changed.wait()

    async def close(self, release_seconds: float) -> None:
        """Cancel all blocks of code that run under a lock, and give their locks back.

        Args:
            release_seconds: how long to wait until the locks are free.
        """
        self.is_closed = True
        for block in self._blocks:
            block.cancel()
        with suppress(TimeoutError):
            async with asyncio.timeout(_CLOSE_SECONDS_MAX):
                while self._blocks:
                    self._has_changed.clear()
                    await self._has_changed.wait()
        if self._releases:
            _, late = await asyncio.wait(self._releases, timeout=release_seconds)
            for release in late:
                release.cancel()

    async def _acquire(self, block: LockBlock) -> Lease:
        sent = read_clock()
        try:
            answer = await self.cluster.call_within(
                self._timeout,
                ClusterState.acquire,
                block.name,
                self._owner,
                block.request,
                block.ttl,
            )
        except RaftError as error:
            raise type(error)(
                f"the lock {block.name} was not taken: {error}",
                outcome=Outcome.DEFINITE,
                leader=error.leader,
            ) from error
        if not read_clock() < self._next_look <= sent + block.ttl / RENEWALS / _LOOKS:
            self._has_changed.set()  # there is a claim to renew, also while it waits
        return self.leases.add(block.name, block.ttl, sent, answer)

    async def _wait_held(self, lease: Lease, deadline: float) -> bool:
        """Wait until a lock is held. Return False if the claim or the deadline ended first."""
        while not lease.is_held(now := read_clock()):
            seconds = min(lease.valid_until, deadline) - now
            if lease.is_removed or seconds <= 0:
                return False
            with suppress(TimeoutError):
                async with asyncio.timeout(seconds):
                    await self.cluster.wait_until(lambda _: self.leases.look_up(lease))
        return True

    async def _renew(self, fences: list[int], sent: float, timeout: float) -> None:
        with suppress(RaftError):  # the next renewal is sent soon
            kept = await self.cluster.call_within(timeout, ClusterState.renew, fences)
            self.leases.confirm(fences, kept, sent)

    async def _remove(self, abandoned: Abandoned, timeout: float) -> None:
        with suppress(RaftError):  # the next look finds it again
            await self.cluster.call_within(timeout, ClusterState.expire, *abandoned)
        self._removing.discard(abandoned)

    async def _release(self, block: LockBlock) -> None:
        with suppress(RaftError):  # others remove the claim after its ttl
            await self.cluster.call_within(
                block.ttl, ClusterState.release, block.name, block.request
            )

    def _why_waiting(self, block: LockBlock) -> str:
        queue = self.cluster.state.queues.get(block.name, ())
        claims = [self.cluster.state.claims[fence] for fence in queue]
        owners = [claim.owner for claim in claims if claim.request != block.request]
        text = f"the lock {block.name} is not free"
        if block.timeout:
            text += f" after {block.timeout:g} s"
        if owners:
            text += f": {owners[0]} holds it"
        if len(owners) > 1:
            text += f", and {len(owners) - 1} others wait for it"
        return text


class LockBlock(AbstractAsyncContextManager[Lock]):
    """One `async with node.lock(...)`; see there.

    Args:
        keeper: takes the lock.
        name: of the lock.
        ttl: seconds after which others may take the lock from a process that is silent.
        timeout: seconds to wait for the lock; None for as long as it takes.

    Raises:
        ConfigError: `ttl` or `timeout` is too small.
    """

    def __init__(self, keeper: LockKeeper, name: str, ttl: float, timeout: float | None) -> None:
        check_ttl(ttl)
        check_timeout(timeout)
        self.name, self.ttl, self.timeout = name, ttl, timeout
        self.request = os.urandom(8).hex()
        self._keeper = keeper
        self._lease: Lease | None = None
        self._task: asyncio.Task[Any] | None = None
        self._cancelling = 0
        self._is_cancelled = False

    async def __aenter__(self) -> Lock:
        if self._task is not None:
            raise RuntimeError("write node.lock(...) in each `async with`: it cannot be used twice")
        self._task = asyncio.current_task()
        assert self._task is not None
        try:
            self._lease = lease = await self._keeper.take(self)
        except BaseException:
            self._keeper.give_back(self, None)
            raise
        self._cancelling = self._task.cancelling()
        return Lock(self.name, lease.fence, lambda: not lease.is_held(read_clock()))

    async def __aexit__(self, kind: type[BaseException] | None, *_: object) -> None:
        assert self._lease is not None
        assert self._task is not None
        is_lost = self._is_cancelled or not self._lease.is_held(read_clock())
        self._keeper.give_back(self, self._lease)
        # As `asyncio.timeout` does: take the own cancellation back, and keep those of others.
        if self._is_cancelled and self._task.uncancel() <= self._cancelling:
            kind = None if kind is asyncio.CancelledError else kind
        if is_lost and kind is None:
            raise LockLostError(self._why_lost()) from None
        # The same code in another process would not wait for the release.
        if self.timeout == 0 and not is_lost and kind is not asyncio.CancelledError:
            await self._keeper.wait_released(self.name)

    def check(self, now: float) -> float:
        """Cancel the block if its lock is lost. Otherwise return the seconds that are left."""
        assert self._lease is not None
        if self._lease.is_held(now):
            return self._lease.valid_until - now
        self.cancel()
        return math.inf

    def cancel(self) -> None:
        """Cancel the code of the block."""
        assert self._task is not None
        if not self._is_cancelled:
            self._is_cancelled = True
            self._task.cancel()

    def _why_lost(self) -> str:
        if self._keeper.is_closed:
            return f"the lock {self.name} was given back, because its node stopped"
        return why_lost(self.name, self.ttl)
