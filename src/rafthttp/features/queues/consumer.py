"""`Consumer`: holds messages for one process, for as long as that lives.

It sends one `Work` at a time, with all that has gathered meanwhile, and repeats it until a leader
answers. Unlike a lock, it never gives up by itself: only the cluster ends it, so an outage repeats
no task. While its lease has run out, it passes on no message. If it can write but not
read, it leaves, or it would hold messages for ever that it cannot get.
"""

from __future__ import annotations

import asyncio
import logging
import math
import os
from collections import deque
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any, Final, get_args

from rafthttp.features.feature import shortened
from rafthttp.features.locks.claims import check_ttl, read_clock
from rafthttp.features.locks.leases import RELIED_ON, RENEWALS
from rafthttp.features.queues import calls, records
from rafthttp.features.queues.insisting import Insisting
from rafthttp.features.queues.operations import Join, Listen, Receive, Received, Settled, Wish, Work
from rafthttp.raft.errors import ConfigError
from rafthttp.raft.support.durations import Duration
from rafthttp.raft.support.tasks import start_task
from rafthttp.raft.transport.bounded_log import BoundedLog
from rafthttp.state.replica.waiters import Waiters

_log: Final = logging.getLogger("rafthttp.queues")
_bounded_log: Final = BoundedLog(_log)

_BATCH_MAX: Final = 1000
"""Ends of deliveries in one entry: a few milliseconds of work."""


class _LostError(Exception):
    """The cluster has removed the consumer."""


@dataclass(slots=True)
class Life:
    """A consumer in the state, from its `Join` until it leaves or is lost.

    Attributes:
        valid_until: until when no other consumer has its messages, by `read_clock`.
        handed: the number of the latest delivery that a `Work` has reported.
        taken: that of the latest one that was passed on.
        deaf_seconds: for how long it has been renewed without getting a delivery that it holds.
        held: the message of each delivery that was passed on, until its end is in `settled`.
    """

    name: str
    fence: int = 0
    valid_until: float = -math.inf
    handed: int = 0
    taken: int = 0
    deaf_seconds: float = 0.0
    is_lost: bool = False
    held: dict[int, int] = field(default_factory=dict)
    settled: deque[Settled] = field(default_factory=deque)


@dataclass(frozen=True, slots=True)
class Delivery:
    """A message that a consumer holds. `records.Message` explains its counts.

    Attributes:
        number: for `Consumer.settle`.
        message: the number of the message.
    """

    number: int
    message: int
    queue: str
    body: bytes
    attempts: int
    losses: int
    times: int
    life: Life

    @property
    def is_lost(self) -> bool:
        """Whether its consumer was lost, so that another one may have the message."""
        return self.life.is_lost


class Consumer:
    """Any thread may call `want`, `fetch`, `settle` and `leave`. They never wait.

    Args:
        take: gets each delivery, on the event loop of `run`.
        on_lost: called there if the cluster has removed the consumer, which then joins again.
        ttl: seconds without a renewal after which the cluster does so.
    """

    def __init__(
        self,
        take: Callable[[Delivery], object],
        on_lost: Callable[[], object] | None = None,
        ttl: Duration = 10.0,
    ) -> None:
        self._take, self._on_lost, self._ttl = take, on_lost, check_ttl(ttl)
        if self._ttl > records.LEASE_SECONDS_MAX:
            raise ConfigError(f"ttl is {ttl}; it must be at most {records.LEASE_SECONDS_MAX} s")
        self._wish: Wish = ({}, 0)
        self._fetches: deque[str] = deque()
        self._leaves = False
        self._life = Life("")
        self._requests = Waiters()
        self._progress = Waiters()
        self._sent = -1
        """The `changes` of `_requests` up to which all is in the log."""

    def want(self, queues: Iterable[str] | Mapping[str, int], limit: int) -> None:
        """Say which queues to get, perhaps with their `held_max`, and how many messages to hold."""
        wanted = queues if isinstance(queues, Mapping) else dict.fromkeys(queues, 0)
        calls.checked_number(len(wanted), "the number of queues", most=records.QUEUES_MAX)
        wish = (
            {calls.checked_name(k): calls.checked_number(v, "a limit") for k, v in wanted.items()},
            calls.checked_number(limit, "the limit of a consumer", most=records.HELD_MAX),
        )
        if wish != self._wish:
            self._wish = wish
            self._requests.wake()

    def fetch(self, queue: str) -> None:
        """Ask for one message of a queue, if one waits, whatever the consumer wants."""
        self._fetches.append(calls.checked_name(queue))
        self._requests.wake()

    def settle(
        self, number: int, ending: records.Ending, pause: Duration = 0, error: str = ""
    ) -> None:
        """End a delivery. After "retry" and "return", its message is delayed by `pause`."""
        if ending not in get_args(records.Ending):
            raise ValueError(f"a delivery cannot end with {ending!r}")
        error = shortened(error, records.ERROR_LENGTH_MAX)
        life, pause_ns = self._life, calls.ns_of(pause, "pause")
        if (message := life.held.pop(number, None)) is not None:
            life.settled.append((number, message, ending, pause_ns, error))
            self._requests.wake()

    def leave(self) -> None:
        """Let `run` send what is left, return the other messages, and end."""
        self._leaves = True
        self._requests.wake()

    async def drain(self) -> None:
        """Wait until all so far is in the log, and what was handed out by then was passed on."""
        asked = self._requests.changes
        await self._progress.until(lambda: self._sent >= asked)
        life, handed = self._life, self._life.handed
        await self._progress.until(lambda: life.taken >= handed or life.is_lost)

    async def run(self, ask: calls.Ask, owner: str) -> None:
        """Work until `leave`. `owner` is the name under which operators see this process."""
        insist = Insisting(ask, f"{owner}: a consumer of queues cannot reach the cluster")
        while not self._leaves:
            self._life = life = Life(records.CLAIM_PREFIX + os.urandom(12).hex())
            joining = start_task(self._join(insist, life.name, owner))
            leaving = start_task(self._requests.until(lambda: self._leaves))
            try:
                await asyncio.wait([joining, leaving], return_when=asyncio.FIRST_COMPLETED)
                if joining.done():
                    life.fence = joining.result()
                    await self._live(insist, life)
                return
            except _LostError:
                _log.warning(
                    "%s: the cluster has removed a consumer of queues, because it was silent or"
                    " got no messages for %g s, or a state was restored or repaired. Its tasks"
                    " may run again. It joins again now",
                    owner,
                    self._ttl,
                )
            finally:
                joining.cancel()
                leaving.cancel()
                life.is_lost = True
                self._progress.wake()
            if self._on_lost is not None:
                self._on_lost()

    async def _join(self, insist: Insisting, name: str, owner: str) -> int:
        # A process that can write but not read would only keep messages from the others.
        await insist(calls.Call[Any](Listen(None, None), Any))
        return await insist(calls.Call[int](Join(name, owner, self._ttl), int))

    async def _live(self, insist: Insisting, life: Life) -> None:
        try:
            async with asyncio.TaskGroup() as group:
                receiving = group.create_task(self._receive(insist, life))
                await group.create_task(self._send(insist, life))
                receiving.cancel()
        except* _LostError:
            life.is_lost = True
        if life.is_lost:
            raise _LostError

    async def _send(self, insist: Insisting, life: Life) -> None:
        turn, known, before = 0, None, read_clock()
        while True:
            turn, asked, leaves, wish = turn + 1, self._requests.changes, self._leaves, self._wish
            settled, fetches = _first_of(life.settled), _first_of(self._fetches)
            is_all = max(len(settled), len(fetches)) < _BATCH_MAX
            new, leaves = None if wish is known else wish, leaves and is_all
            if is_deaf := life.deaf_seconds >= self._ttl:
                life.valid_until, life.is_lost = -math.inf, True
            work = Work(life.name, life.fence, turn, new, settled, fetches, leaves or is_deaf)
            sent = read_clock()
            handed = await insist(calls.Call[int | None](work, int))
            if leaves:
                return
            if handed is None or is_deaf:
                self._fetches.extend(fetches)
                raise _LostError
            if life.taken < life.handed:
                life.deaf_seconds += min(sent - before, self._ttl / RENEWALS)
            known, before = wish, sent
            life.valid_until, life.handed = sent + RELIED_ON * self._ttl, handed
            self._sent = asked if is_all else self._sent
            self._progress.wake()
            with suppress(TimeoutError):
                async with asyncio.timeout(is_all * (sent + self._ttl / RENEWALS - read_clock())):
                    await self._requests.wait(asked)

    async def _receive(self, insist: Insisting, life: Life) -> None:
        while True:
            receive = Receive(life.name, life.fence, life.taken)
            found = await insist.wait(
                calls.Call[Any](receive, list[Received]), lambda one: one != []
            )
            if found is None:
                if self._leaves:
                    return
                raise _LostError
            for one in found:
                await self._progress.until(lambda: read_clock() < life.valid_until)
                life.taken, life.deaf_seconds = one[0], 0.0
                if not self._leaves:
                    self._pass_on(Delivery(*one, life))  # type: ignore[call-arg]  # it has seven
            self._progress.wake()

    def _pass_on(self, one: Delivery) -> None:
        if one.losses > 1:
            text = "message %d of %r has lost %d consumers. The fifth loss makes it a dead letter"
            _bounded_log.warning(text, one.message, one.queue, one.losses)
        one.life.held[one.number] = one.message
        self._take(one)


def _first_of(items: deque[Any]) -> list[Any]:
    return [items.popleft() for _ in range(min(len(items), _BATCH_MAX))]
