"""Read with linearizability: through a quorum, by a lease, or through the leader.

This module also has the helpers with which all calls of `Raft` keep their timeouts.
"""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Awaitable
from functools import partial
from typing import Any, TypeVar

from rafthttp.raft.config import Config
from rafthttp.raft.core.consensus import Consensus
from rafthttp.raft.errors import (
    ConfigError,
    Outcome,
    ShutdownError,
    TimedOutError,
    UnknownLeaderError,
)
from rafthttp.raft.refusals import refusable
from rafthttp.raft.runtime.reads import FollowerReads
from rafthttp.raft.runtime.timeouts import Timeouts
from rafthttp.raft.status import RaftStatus
from rafthttp.raft.transport.protocols import Transport
from rafthttp.raft.types import Index, Leader, LogPosition, State

_T = TypeVar("_T")


class RaftReads(RaftStatus):
    """The methods of `Raft` that confirm reads."""

    def __init__(self, config: Config, transport: Transport) -> None:
        super().__init__(config, transport)
        self._forwarded: FollowerReads | None = None
        self._timeouts = Timeouts()

    @refusable
    async def verify_leader(self, *, timeout: float | None = None) -> None:
        """Check with a quorum that this server still leads (S71).

        Raises:
            NotLeaderError: it does not lead, or lost its role before a quorum answered.
        """
        await self._confirm_by_round(self._begin_call(timeout))

    @refusable
    async def read_index(self, *, timeout: float | None = None) -> Index:
        """Wait until a read of the local state machine is linearizable, and return its index.

        After this returns, the state machine has everything that was committed before the call
        (Raft thesis §6.4). The leader asks a quorum first, in one round for all calls of an
        event-loop iteration, or not at all with `Config.lease_reads`. A follower asks the leader
        for the index, and waits until it has applied it.

        Raises:
            NotLeaderError: no leader is known, or this server was started without `forward_read`.
            TimedOutError: the timeout passed.
        """
        deadline = self._begin_call(timeout)
        core = self._driver.core
        while True:
            commit_index = core.commit_index
            index = await self._confirmed_index(deadline)
            if self.applied_index < index:
                wait = self._driver.applier.wait(index)
                await self._before(
                    wait, deadline, f"entry {index} was not applied here within the timeout"
                )
            if core.is_read_at(index):
                return index
            # A snapshot replaced the state. If that happened after the leader was asked, a new read
            # index covers it. Otherwise the state is a backup that the leader does not have, and
            # the leader's state has to replace it first.
            await self._before(
                self._driver.watch(partial(_is_changed, core, commit_index, index)),
                deadline,
                "this server cannot be read yet: a snapshot is replacing its state, or it has a"
                " restored backup that the leader does not have. Read another server, or wait until"
                " the leader has sent its state",
            )

    @refusable
    async def confirm_read_index(self, *, timeout: float | None = None) -> Index:
        """Return an index confirmed by a quorum, without waiting until it is applied (leader only).

        A follower's `read_index` calls this on the leader.

        Raises:
            NotLeaderError: this server does not lead.
        """
        return await self._confirm_read_index(self._begin_call(timeout))

    def committed_in_term(self) -> LogPosition:
        """Return the last committed entry, which is of the current term (leader only).

        Raises:
            NotLeaderError: this server does not lead, or has committed nothing in its term yet.
        """
        core = self._driver.core
        self._driver.check_leads()
        if not core.has_committed_in_term:
            raise UnknownLeaderError("this server was just elected and has committed nothing yet")
        return LogPosition(core.term, core.commit_index)

    def flush_commit(self) -> None:
        """Send the commit index to idle followers now, because a reader there waits for it."""
        self._driver.flush_commit()

    # -- inside

    async def _confirmed_index(self, deadline: float | None) -> Index:
        """Get a read index from this server if it leads, otherwise from the leader."""
        if self.state is State.LEADER or self._forwarded is None:
            return await self._confirm_read_index(deadline)
        waiting = self._forwarded.get(self._other_leader, self._config.election_timeout)
        return await self._before(
            waiting, deadline, "the leader sent no read index within the timeout"
        )

    async def _confirm_read_index(self, deadline: float | None) -> Index:
        by_lease = self._lease_read_index()
        return await self._confirm_by_round(deadline) if by_lease is None else by_lease

    def _lease_read_index(self) -> Index | None:
        """Return the index for a read if the lease holds at this moment, otherwise None.

        This reads the clock itself: since the last event-loop iteration the process or the whole
        machine may have been suspended for longer than the lease (S70).
        """
        if not self._config.lease_reads or self._stop is not None:
            return None
        driver = self._driver
        now, was_suspended = driver.lease_clock.read()
        if was_suspended:
            driver.core.clients.forget_lease(driver.lease_clock.fresh_ns())
        return driver.core.clients.lease_read_index(now)

    async def _confirm_by_round(self, deadline: float | None) -> Index:
        """Have a quorum confirm that this server leads; return the commit index of that time."""
        future = self._driver.confirm_read()
        if deadline is None:
            return await future
        self._timeouts.add(future, deadline, self._unconfirmed)
        try:
            return await future
        finally:
            self._timeouts.remove(future)

    def _unconfirmed(self, future: asyncio.Future[Index]) -> None:
        text = "no quorum confirmed the leadership within the timeout"
        self._time_out(future, text, Outcome.DEFINITE)

    def _other_leader(self) -> Leader:
        if self._stop is not None:
            raise ShutdownError(f"server {self.id} is shut down")
        leader = self._driver.leader
        if leader is None or leader.id == self.id:
            raise self._driver.not_leader()
        return leader

    def _now(self) -> float:
        return self._loop.time()

    def _check_loop(self) -> None:
        """Refuse a call from outside the event loop that the server runs on.

        Its futures and timers belong to that loop: a call from another one would change the server
        in the middle of its own work, and wait forever.

        Raises:
            RuntimeError: nothing was done; the text says how to make the call.
        """
        if threading.get_ident() == self._driver.thread_id and self._loop.is_running():
            return  # `get_running_loop` is a system call in Python 3.11
        try:
            is_own = asyncio.get_running_loop() is self._loop
        except RuntimeError:  # no loop runs in this thread
            is_own = False
        if not is_own:
            raise RuntimeError(
                f"server {self.id} runs on another event loop, and this call did nothing. From"
                " another thread, use asyncio.run_coroutine_threadsafe(call, loop).result(), with"
                " the loop on which Raft.start was awaited"
            )

    def _begin_call(self, timeout: float | None) -> float | None:
        """Check that a public call may begin; return its deadline on the loop's clock.

        Raises:
            ShutdownError: definite.
            ConfigError: the timeout is not above 0.
            RuntimeError: as `_check_loop`.
        """
        self._check_loop()
        if self._stop is not None:
            because = "" if self.failure is None else f": {self.failure}"
            raise ShutdownError(f"server {self.id} is shut down{because}")
        if timeout is None:
            return None
        if timeout <= 0:
            raise ConfigError(f"timeout is {timeout}; it must be above 0")
        return self._now() + timeout

    async def _before(self, waiting: Awaitable[_T], deadline: float | None, text: str) -> _T:
        """Wait for something that changes nothing. A timeout is therefore definite."""
        try:
            async with asyncio.timeout_at(deadline):
                return await waiting
        except TimeoutError:
            raise TimedOutError(
                text, outcome=Outcome.DEFINITE, leader=self.leader_with_id()
            ) from None

    async def _within(
        self, future: asyncio.Future[tuple[Index, Any]], deadline: float | None
    ) -> tuple[Index, Any]:
        """Wait for a proposal. A timeout is unknown once the command is in the log."""
        if deadline is None:
            return await future
        self._timeouts.add(future, deadline, self._overdue)
        try:
            return await future
        finally:
            self._timeouts.remove(future)

    def _overdue(self, future: asyncio.Future[tuple[Index, Any]]) -> None:
        outcome = Outcome.DEFINITE if self._driver.pending.is_queued(future) else Outcome.UNKNOWN
        self._time_out(future, "the command was not applied within the timeout", outcome)

    def _time_out(self, future: asyncio.Future[Any], text: str, outcome: Outcome) -> None:
        """End a call whose timeout has passed, unless it ended in this event-loop iteration."""
        if not future.done():
            future.set_exception(TimedOutError(text, outcome=outcome, leader=self.leader_with_id()))
            future.exception()  # the waiting call may be cancelled in this event-loop iteration


def _is_changed(core: Consensus, commit_index: Index, read_index: Index) -> bool:
    """Return whether to ask the leader for another read index."""
    return core.commit_index != commit_index or core.is_read_at(read_index)
