"""`QueueFeature`: carries out the operations of queues and broadcasts in a process with a copy."""

from __future__ import annotations

import asyncio
import heapq
import time
from collections.abc import Callable, Iterable
from functools import partial
from itertools import chain, islice, takewhile
from operator import call
from typing import Final, TypeAlias

from rafthttp.features.cache.feature import CacheFeature
from rafthttp.features.feature import Counts, Family, Feature, Features
from rafthttp.features.locks.feature import LockFeature
from rafthttp.features.queues import operations, records, report
from rafthttp.features.queues.listeners import Listeners
from rafthttp.features.queues.operations import Count, Join, Listen, Peek, Receive, Update, Work
from rafthttp.features.queues.records import Figures, Message, Peeked
from rafthttp.features.queues.refusals import time_refused_ns
from rafthttp.features.queues.ring import ANSWER_BYTES, AT_ONCE, LAYER_PREFIX, Heard
from rafthttp.features.queues.state import ANY_TOPIC, QueueState
from rafthttp.features.queues.subscription import ListenerLoop
from rafthttp.raft.errors import VersionError
from rafthttp.raft.raft import Raft
from rafthttp.raft.support.supervisor import Supervisor
from rafthttp.raft.support.tasks import post
from rafthttp.state.builtin_client import ClusterClient
from rafthttp.state.sessions.attempts import urgently
from rafthttp.state.sessions.envelope import SessionRequest

_WAIT_SECONDS_MAX: Final = 1.0
"""Then a member confirms that it has a quorum. If it has none, its client asks another one."""

_PEEKED_BYTES: Final = 200

_Received: TypeAlias = tuple[object, ...]
"""The first fields of an `operations.Received`, or all."""


class QueueFeature(Feature):
    """Reads this process's copy, and sends changes to the leader.

    Attributes:
        listeners: those of `Node.subscribe`.
    """

    requests = (operations.UseQueues,)

    def __init__(self, features: Features) -> None:
        self._features = features
        self._cluster: ClusterClient[QueueState] = features.cluster
        self._state: QueueState = features.cluster.state

    def start(self, tasks: Supervisor, has_leader: Callable[[], bool], raft: Raft | None) -> None:
        """Hide the claims of consumers from the list of locks (`Feature.start`)."""
        self._features[LockFeature].hidden.append(lambda: self._state.consumers)
        self.listeners = Listeners(self._features.node._ask, tasks)
        self._loop = asyncio.get_running_loop()

    def get_listener_loop(self, timeout: float) -> ListenerLoop:
        """Return where the subscriptions of the node run."""
        return ListenerLoop(self.listeners, partial(post, self._loop), call, timeout)

    def abandon(self) -> None:
        """End the subscriptions."""
        self.listeners.end()

    def end_streams(self) -> None:
        """End the present subscriptions (`Feature.end_streams`)."""
        self.listeners.end(for_good=False)

    async def answer(
        self,
        operation: operations.Operation,
        seconds: float,
        number: SessionRequest | None,
        client: str,
    ) -> bytes:
        """Read, wait, or apply a change once (`Feature.answer`)."""
        cluster = self._cluster
        if not cluster.has_version(records.SINCE):
            await cluster.wait_for_version(records.SINCE, operations.UseQueues.subject, seconds)
        match operation:
            case Receive():
                return operations.answer_with(await self._receive(operation, seconds))
            case Listen():
                heard = await self._listen(operation, seconds)
                heard.now_ns = await self._read_log_time(heard, seconds - _wait_within(seconds))
                return operations.answer_with(heard)
            case Count():
                await cluster.read_index(timeout=seconds)
                return operations.answer_with(self._count(operation))
            case operations.Find():
                await cluster.read_index(timeout=seconds)
                return operations.answer_with(self._find_message(operation))
            case Peek():
                await cluster.read_index(timeout=seconds)
                return operations.answer_with(self._peek(operation))
            case Join() | Work() | Update():
                if isinstance(operation, Update):
                    await self._check_knows_update(seconds)
                with urgently():
                    return await self._change(QueueState.consume, operation, seconds, number)
        return await self._change(QueueState.change_queues, operation, seconds, number)

    async def _check_knows_update(self, seconds: float) -> None:
        """Unlike `wait_for_version`, this activates no release: the consumer has another way."""
        if not self._cluster.has_version(records.ENDINGS_SINCE):
            await self._cluster.read_index(timeout=seconds)
            if not self._cluster.has_version(records.ENDINGS_SINCE):
                raise VersionError("not all members know this call of a consumer. Nothing was done")

    async def _change(
        self,
        command: Callable[..., bytes],
        operation: operations.Operation,
        seconds: float,
        number: SessionRequest | None,
    ) -> bytes:
        fsm = self._cluster.fsm
        least_ns, seconds = await self._features[CacheFeature].clock.for_change(seconds)
        method, entry = fsm.encode(command, (least_ns, operations.encode(operation)), {})
        applied = await self._cluster.calls.replicate(entry, seconds, number, None)
        return bytes(fsm.result(method, applied))

    async def _receive(self, receive: Receive, seconds: float) -> list[_Received] | None:
        found = self._deliveries(receive)
        if not found and (found is not None or self._cluster.applied_index < receive.fence):
            await self._state.turns.changed([receive.consumer], _wait_within(seconds))
            found = self._deliveries(receive)
        if not found or self._is_withheld():
            await self._cluster.read_index(timeout=seconds - _wait_within(seconds))
            found = self._deliveries(receive)
        return found

    def _deliveries(self, receive: Receive) -> list[_Received] | None:
        consumer = self._state.consumer_of(receive.consumer, receive.fence)
        if consumer is None:
            return None
        new = list(takewhile(lambda one: one[0] > receive.after, reversed(consumer.held.items())))
        found: list[_Received] = []
        size_bytes = 0
        while new and size_bytes <= ANSWER_BYTES:
            at, one = new.pop()
            fields: _Received = (at, one.number, one.queue, one.body)
            fields += (one.attempts, one.losses, one.times)
            if one.label and consumer.sends_updates:
                queue = self._state.message_queues[one.queue]
                refused_ns = time_refused_ns(queue, one, receive.consumer, self._state.clock_ns)
                fields += (one.is_report, one.error, refused_ns / 1e9)
            found.append(fields)
            size_bytes += len(one.body) + len(one.queue)
        return found

    async def _listen(self, listen: Listen, seconds: float) -> Heard:
        cluster, state, after = self._cluster, self._state, listen.after
        if after is not None:
            topics = None if listen.topics is None else set(listen.topics)
            heard = state.ring.after(after, topics)
            if not _has_news(heard, after) and AT_ONCE not in (topics or ()):
                keys = [ANY_TOPIC] if topics is None else [(*ANY_TOPIC, one) for one in topics]
                await state.turns.changed(keys, _wait_within(seconds))
                heard = state.ring.after(heard.until, topics)
            if _has_news(heard, after) and not self._is_withheld():
                return heard
        await cluster.read_index(timeout=seconds - _wait_within(seconds))
        # The caller is ahead of the log if a member in memory has lost its state.
        if after is None or after > cluster.applied_index:
            return Heard(state.last_broadcast, 0, {}, [])
        return state.ring.after(after, topics)

    async def _read_log_time(self, heard: Heard, seconds: float) -> int:
        """Return the time by the log. One host's time of day never lets a message expire."""
        clock = self._features[CacheFeature].clock
        if not clock.is_in_doubt(least_ns := clock.least_ns()):
            return least_ns
        if any(topic.startswith(LAYER_PREFIX) for _, topic, _ in heard.broadcasts):
            await clock.poll(seconds)
            return clock.least_ns()
        return clock.estimate_ns()

    def _is_withheld(self) -> bool:
        return self._features.node.process.typed.withheld() is not None

    def _count(self, count: Count) -> list[Figures]:
        queues, now = self._state.message_queues, time.time()
        if count.queue is not None:
            return [self._state.figures_of(count.queue, now)] if count.queue in queues else []
        names = (one for one in queues if one.startswith(count.prefix) and one > count.after)
        first = heapq.nsmallest(operations.LISTED_MAX, names)
        return [self._state.figures_of(name, now) for name in first]

    def _peek(self, peek: Peek) -> list[Peeked]:
        queue = self._state.message_queues.get(peek.queue) or records.Queue()
        if peek.is_dead:
            dead = self._state.dead_letters_of(peek.queue)[: peek.count]
            return [_peeked(one, "dead") for one in dead]
        held = (one for owner in self._state.consumers.values() for one in owner.held.values())
        first = heapq.nsmallest(peek.count, queue.waiting.values(), key=lambda one: one.rank)
        found = chain(
            (_peeked(one, "waiting") for one in first),
            (_peeked(one, "held") for one in held if one.queue == peek.queue),
            (_peeked(one, "delayed") for one in queue.delayed.values()),
        )
        return list(islice(found, peek.count))

    def _find_message(self, find: operations.Find) -> Peeked | None:
        state = self._state
        queue = state.message_queues.get(find.queue) or records.Queue()
        held = chain.from_iterable(owner.held.values() for owner in state.consumers.values())
        places: dict[records.Place, Message | None] = {
            "waiting": queue.waiting.get(find.number),
            "delayed": queue.delayed.get(find.number),
            "held": next((message for message in held if message.number == find.number), None),
            "dead": state.dead_letters.get(find.number),
        }
        for place, message in places.items():
            if message is not None and message.queue == find.queue:
                return _peeked(message, place, len(message.body))
        return None

    def summarize(self, unix_now: float, others: list[Counts]) -> tuple[object, str | None]:
        """Return the `QueueSummary` (`Feature.summarize`)."""
        summary = report.summarize_queues(self._state, unix_now)
        return summary, "queues" if summary.total else None

    def metrics(self) -> Iterable[Family]:
        """Return the totals, and the figures of the queues."""
        return report.queue_metrics(self._state, time.time())


def _wait_within(seconds: float) -> float:
    return min(seconds * 0.6, _WAIT_SECONDS_MAX)


def _has_news(heard: Heard, after: int) -> bool:
    return bool(heard.broadcasts or heard.dropped) or heard.floor > after


def _peeked(one: Message, state: records.Place, size_bytes_max: int = _PEEKED_BYTES) -> Peeked:
    age, body = max(time.time() - one.since_ms / 1000, 0.0), one.body[:size_bytes_max]
    return Peeked(
        one.number,
        state,
        one.priority,
        one.attempts,
        one.losses,
        age,
        one.error,
        len(one.body),
        body,
        one.is_report,
    )


FEATURE: Final = QueueFeature
