"""`QueueConsumer`: holds messages for one process, for as long as that lives.

It sends one `Update` at a time, with all that has gathered meanwhile, and repeats it until a leader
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
from functools import partial
from hashlib import sha256
from typing import Any, Final, Literal, get_args

from msgspec.structs import astuple, replace

from rafthttp.features.feature import shortened
from rafthttp.features.locks.claims import check_ttl, read_clock
from rafthttp.features.locks.leases import RELIED_ON, RENEWALS
from rafthttp.features.queues import calls, records
from rafthttp.features.queues.operations import (
    Event,
    Join,
    Listen,
    Prefetch,
    Receive,
    Received,
    Settlement,
    Update,
)
from rafthttp.features.queues.retrier import Retrier
from rafthttp.raft.errors import ConfigError, VersionError
from rafthttp.raft.support.backoff import backoff
from rafthttp.raft.support.bounded_log import BoundedLog
from rafthttp.raft.support.durations import Duration
from rafthttp.raft.support.tasks import start_task
from rafthttp.raft.support.waiters import Waiters

_log: Final = logging.getLogger("rafthttp.queues")
_bounded_log: Final = BoundedLog(_log)

_BATCH_MAX: Final = 1000
"""Ends of deliveries in one entry: a few milliseconds of work."""

_REFUSAL_PAUSES: Final = (1.0, 60.0)
"""A refused message is tried again after these seconds, doubled from the first to the second."""
_REFUSED_SECONDS_MAX: Final = 3600.0
"""How long a refused message waits for another release, before it is a dead letter."""

_UPGRADE_CHECK_SECONDS: Final = 10.0
"""How often a consumer tries an `Update` while some members only know `Work`."""

_NO_WISH: Final[Prefetch] = ({}, 0)
_ENDINGS: Final = get_args(records.Disposition)


class _LostError(Exception):
    """The cluster has removed the consumer."""


@dataclass(slots=True)
class ConsumerLease:
    """A consumer in the state, from its `Join` until it leaves or is lost.

    Attributes:
        valid_until: until when no other consumer has its messages, by `read_clock`.
        handed: the number of the latest delivery that an `Update` has reported.
        taken: that of the latest one that was passed on.
        stalled_seconds: for how long it has been renewed without getting a delivery that it holds.
        held: the message of each delivery that was passed on, until its end is in `settled`.
        timeouts: how each of those deliveries ends that has timed out.
    """

    name: str
    fence: int = 0
    valid_until: float = -math.inf
    handed: int = 0
    taken: int = 0
    stalled_seconds: float = 0.0
    is_lost: bool = False
    held: dict[int, int] = field(default_factory=dict)
    settled: deque[Settlement] = field(default_factory=deque)
    timeouts: dict[int, Settlement] = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class Delivery:
    """A message that a consumer holds. `records.Message` explains its counts.

    Attributes:
        number: for `QueueConsumer.settle`.
        message: the number of the message.
        is_report: whether it is no task to run, but tells of a dead letter with this body.
        error: with a report, why its message is a dead letter.
        refused_seconds: the time since a consumer first refused it, if all others refuse it.
    """

    number: int
    message: int
    queue: str
    body: bytes
    attempts: int
    losses: int
    times: int
    is_report: bool
    error: str
    refused_seconds: float
    lease: ConsumerLease

    @property
    def is_lost(self) -> bool:
        """Whether its consumer was lost, so that another one may have the message."""
        return self.lease.is_lost


class QueueConsumer:
    """Any thread may call the methods that are no coroutines. They never wait.

    Args:
        take: gets each delivery, on the event loop of `run`.
        on_lost: called there if the cluster has removed the consumer, which then joins again.
        ttl: seconds without a renewal after which the cluster does so.
        takes_reports: whether `take` also gets a report of each new dead letter of its queues.
            "done" ends a report, and "dead" gives it up.
    """

    def __init__(
        self,
        take: Callable[[Delivery], object],
        on_lost: Callable[[], object] | None = None,
        ttl: Duration = 10.0,
        *,
        takes_reports: bool = False,
    ) -> None:
        self._take, self._on_lost, self._ttl = take, on_lost, check_ttl(ttl)
        if self._ttl > records.LEASE_SECONDS_MAX:
            raise ConfigError(f"ttl is {ttl}; it must be at most {records.LEASE_SECONDS_MAX} s")
        self._wish = _NO_WISH
        self._concurrency = 0
        self._takes_reports = takes_reports
        self._is_stopping = False
        self._tries_update_at = -math.inf
        self._fetches: deque[str] = deque()
        self._leaves = False
        self._lease = ConsumerLease("")
        self._requests = Waiters()
        self._progress = Waiters()
        self._sent = -1
        """The `changes` of `_requests` up to which all is in the log."""

    def set_prefetch(
        self, queues: Iterable[str] | Mapping[str, int], limit: int, concurrency: int | None = None
    ) -> None:
        """Say which messages to get. After `begin_stop`, this has no effect.

        Args:
            queues: their names, perhaps each with its `held_max`.
            limit: how many messages to hold.
            concurrency: how many of those run at a time, if the others are only prefetched.
        """
        wanted = queues if isinstance(queues, Mapping) else dict.fromkeys(queues, 0)
        calls.check_number(len(wanted), "the number of queues", most=records.QUEUES_MAX)
        wish = (
            {calls.check_name(k): calls.check_number(v, "a limit") for k, v in wanted.items()},
            calls.check_number(limit, "the limit of a consumer", most=records.HELD_MAX),
        )
        concurrency = min(calls.check_number(concurrency or 0, "concurrency"), limit)
        if wish != self._wish or concurrency != self._concurrency:
            self._concurrency = concurrency
            self._wish = wish
            self._requests.wake()

    def set_concurrency(self, concurrency: int, *, is_urgent: bool) -> None:
        """Change that part of the wish. Unless it is urgent, it goes with the next write."""
        _, limit = self._wish
        concurrency = min(concurrency, limit)
        if concurrency != self._concurrency:
            self._concurrency = concurrency
            if is_urgent:
                self._requests.wake()

    def begin_stop(self) -> None:
        """Take no more messages, because a stop was requested. A later kill counts for none."""
        self._is_stopping = True
        self._requests.wake()

    def fetch(self, queue: str) -> None:
        """Ask for one message of a queue, if one waits, whatever the consumer wants."""
        self._fetches.append(calls.check_name(queue))
        self._requests.wake()

    def ack(self, number: int) -> None:
        """Acknowledge a delivery, which removes its message from the queue."""
        self.settle(number, "done")

    def requeue(self, number: int) -> None:
        """Put the message of a delivery back in its queue, without counting an attempt."""
        self.settle(number, "return")

    def retry(self, number: int, pause: Duration = 0, error: str = "") -> None:
        """Count a delivery as a failed attempt, and requeue its message after `pause`."""
        self.settle(number, "retry", pause, error)

    def dead_letter(self, number: int, error: str = "") -> None:
        """Move the message of a delivery to the dead letters, with `error` as the reason."""
        self.settle(number, "dead", error=error)

    def settle(
        self, number: int, ending: records.Disposition, pause: Duration = 0, error: str = ""
    ) -> None:
        """End a delivery. After "retry" and "return", its message is delayed by `pause`."""
        if ending not in _ENDINGS:
            raise ValueError(f"a delivery cannot end with {ending!r}")
        self._end_delivery(number, ending, pause, error)

    def time_out(
        self, number: int, ending: Literal["retry", "dead"], pause: Duration = 0, error: str = ""
    ) -> None:
        """Count a failed attempt that still runs, and keep its message from other consumers.

        This ending takes effect when the delivery is settled in any way, or the consumer ends.
        Call it on the thread that settles the delivery.
        """
        lease = self._lease
        message = lease.held.get(number)
        if message is None or number in lease.timeouts:
            return
        error = shortened(error, records.ERROR_LENGTH_MAX)
        settlement = Settlement(
            number, message, ending, calls.to_nanoseconds(pause, "pause"), error
        )
        lease.timeouts[number] = settlement
        event = "timeout" if ending == "retry" else "last timeout"
        lease.settled.append(replace(settlement, event=event))
        self._requests.wake()

    def refuse(self, delivery: Delivery, error: str, prefix: bytes = b"") -> bool:
        """Leave a message to another release, because this one cannot run it.

        Args:
            delivery: the one to end.
            error: the reason.
            prefix: the beginning of the body that names the task. All messages that begin so are
                set aside, too.

        Returns:
            Whether it has waited too long, and is now a dead letter.
        """
        label = prefix
        if not 0 < len(prefix) <= records.LABEL_SIZE_BYTES_MAX:
            label = sha256(error.encode(errors="replace")).digest()
        is_dead = delivery.refused_seconds >= _REFUSED_SECONDS_MAX
        pause = backoff(*_REFUSAL_PAUSES, delivery.times - 1)
        self._end_delivery(delivery.number, "dead" if is_dead else "refused", pause, error, label)
        return is_dead

    def _end_delivery(
        self, number: int, event: Event, pause: Duration = 0, error: str = "", label: bytes = b""
    ) -> None:
        error = shortened(error, records.ERROR_LENGTH_MAX)
        pause_ns = calls.to_nanoseconds(pause, "pause")
        lease = self._lease
        if (message := lease.held.pop(number, None)) is not None:
            settlement = Settlement(number, message, event, pause_ns, error, label)
            lease.settled.append(lease.timeouts.pop(number, settlement))
            self._requests.wake()

    def leave(self) -> None:
        """Let `run` send what is left, return the other messages without counting, and end."""
        for number in list(self._lease.timeouts):
            self._end_delivery(number, "return")
        self._leaves = True
        self._requests.wake()

    async def drain(self) -> None:
        """Wait until all so far is in the log, and what was handed out by then was passed on."""
        asked = self._requests.changes
        await self._progress.until(lambda: self._sent >= asked)
        lease, handed = self._lease, self._lease.handed
        await self._progress.until(lambda: lease.taken >= handed or lease.is_lost)

    async def run(self, ask: calls.Ask, owner: str) -> None:
        """Work until `leave`. `owner` is the name under which operators see this process."""
        ask = partial(self._ask_any_release, ask)
        insist = Retrier(ask, f"{owner}: a consumer of queues cannot reach the cluster")
        while not self._leaves:
            self._lease = lease = ConsumerLease(records.CLAIM_PREFIX + os.urandom(12).hex())
            joining = start_task(self._join(insist, lease.name, owner))
            leaving = start_task(self._requests.until(lambda: self._leaves))
            try:
                await asyncio.wait([joining, leaving], return_when=asyncio.FIRST_COMPLETED)
                if joining.done():
                    lease.fence = joining.result()
                    await self._live(insist, lease)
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
                lease.is_lost = True
                self._progress.wake()
            if self._on_lost is not None:
                self._on_lost()

    async def _ask_any_release(self, ask: calls.Ask, call: calls.QueueCall[Any]) -> Any:
        """Make a call. While some member does not know `Update`, send `Work` in its place."""
        if not isinstance(call.operation, Update):
            return await ask(call)
        if read_clock() >= self._tries_update_at:
            try:
                return await ask(call)
            except VersionError:
                self._tries_update_at = read_clock() + _UPGRADE_CHECK_SECONDS
        return await ask(calls.QueueCall[int | None](call.operation.as_work(), int))

    async def _join(self, insist: Retrier, name: str, owner: str) -> int:
        # A process that can write but not read would only keep messages from the others.
        await insist(calls.QueueCall[Any](Listen(None, None), Any))
        return await insist(calls.QueueCall[int](Join(name, owner, self._ttl), int))

    async def _live(self, insist: Retrier, lease: ConsumerLease) -> None:
        try:
            async with asyncio.TaskGroup() as group:
                receiving = group.create_task(self._receive(insist, lease))
                await group.create_task(self._send(insist, lease))
                receiving.cancel()
        except* _LostError:
            lease.is_lost = True
        if lease.is_lost:
            raise _LostError

    async def _send(self, insist: Retrier, lease: ConsumerLease) -> None:
        turn, known, before = 0, None, read_clock()
        while True:
            turn += 1
            asked = self._requests.changes
            leaves = self._leaves
            wish = _NO_WISH if self._is_stopping else self._wish
            if is_deaf := lease.stalled_seconds >= self._ttl:
                self._give_up(lease)
            settled, fetches = _first_of(lease.settled), _first_of(self._fetches)
            is_all = max(len(settled), len(fetches)) < _BATCH_MAX
            new, leaves = None if wish is known else wish, leaves and is_all
            update = Update(
                lease.name,
                lease.fence,
                turn,
                new,
                settled,
                fetches,
                leaves or is_deaf,
                self._concurrency,
                self._takes_reports,
                self._is_stopping,
            )
            sent = read_clock()
            handed = await insist(calls.QueueCall[int | None](update, int))
            if leaves:
                return
            if handed is None or is_deaf:
                self._fetches.extend(fetches)
                raise _LostError
            if lease.taken < lease.handed:
                lease.stalled_seconds += min(sent - before, self._ttl / RENEWALS)
            known, before = wish, sent
            lease.valid_until, lease.handed = sent + RELIED_ON * self._ttl, handed
            self._sent = asked if is_all else self._sent
            self._progress.wake()
            with suppress(TimeoutError):
                async with asyncio.timeout(is_all * (sent + self._ttl / RENEWALS - read_clock())):
                    await self._requests.wait(asked)

    def _give_up(self, lease: ConsumerLease) -> None:
        """End the lease early. This is no requested stop, so it counts for what was passed on."""
        lease.valid_until = -math.inf
        lease.is_lost = True
        for number in list(lease.held):
            self._end_delivery(number, "lost", error="its consumer could not read from the cluster")

    async def _receive(self, insist: Retrier, lease: ConsumerLease) -> None:
        while True:
            receive = Receive(lease.name, lease.fence, lease.taken)
            found = await insist.wait(
                calls.QueueCall[Any](receive, list[Received]), lambda one: one != []
            )
            if found is None:
                if self._leaves:
                    return
                raise _LostError
            for one in found:
                await self._progress.until(lambda: read_clock() < lease.valid_until)
                lease.taken, lease.stalled_seconds = one.number, 0.0
                if not self._leaves:
                    self._pass_on(Delivery(*astuple(one), lease))  # type: ignore[call-arg]  # the same fields
            self._progress.wake()

    def _pass_on(self, one: Delivery) -> None:
        if one.losses > 1:
            text = "message %d of %r has lost %d consumers. Five or six make it a dead letter"
            _bounded_log.warning(text, one.message, one.queue, one.losses)
        one.lease.held[one.number] = one.message
        self._take(one)


def _first_of(items: deque[Any]) -> list[Any]:
    return [items.popleft() for _ in range(min(len(items), _BATCH_MAX))]
