"""`Dispatcher`: the messages of all queues, and the rules by which they reach consumers.

```text
 put --> delayed --due--> waiting --deliver--> held --ack--> removed
            ^              ^   ^               |  |
            | with a pause |   |               |  | last attempt,
            +--------------+---|--- requeue ---+  | or too many losses
                               |                  v
                               +--- revive --- dead letter
```

A message without a delay waits at once. A retry, a refusal and a *loss* (the consumer died) all
requeue it. Only a delayed or waiting message can expire. `owner` is always a consumer's name.

After each command, no consumer with room could get another message. So a new message only needs the
first idle consumer of its queue, and a consumer with new room only needs its own queues. A consumer
that seems dead, or must make room for a suspect, is passed over until it next writes. During
an operator's drain, the queues of `@node.task` deliver nothing.
"""

from __future__ import annotations

from collections import OrderedDict, deque
from collections.abc import Iterable
from heapq import heapify, heappop, heappush
from typing import Final

from rafthttp.features.cache.state import CacheState
from rafthttp.features.locks.state import Locks
from rafthttp.features.queues import lanes, records, refusals, suspects
from rafthttp.features.queues.arguments import QUEUE_PREFIX
from rafthttp.features.queues.lanes import Choice
from rafthttp.features.queues.records import (
    ALONE,
    LANE_BY_LOSSES,
    SUSPECT,
    USUAL,
    Consumer,
    Message,
    Queue,
    number_in,
)
from rafthttp.state.expiring import REMOVALS_MAX
from rafthttp.state.legacy_loader import load_legacy
from rafthttp.state.since import since

_DELIVERY_BITS: Final = 10
"""Deliveries are numbered by the log index, so the restore of a backup repeats no number. That
index is then the time in microseconds, which leaves these of 63 bits until the year 2255."""

_TIMERS_PER_MESSAGE: Final = 3
"""A message needs up to two timers, for its delay and its expiry. One more may be obsolete."""

HEAP_SLACK: Final = 64
"""A heap may have this many obsolete items beyond its proportional limit before it is rebuilt."""


@since(
    records.QUEUES_SINCE,
    delayed_bytes=records.FULL_QUEUES_SINCE,
    revoked_bytes=records.BUSY_QUEUES_SINCE,
    reply_bytes=records.BUSY_QUEUES_SINCE,
)
class Dispatcher(Locks, CacheState):
    """The fields of `QueueState`. Its commands call these methods."""

    message_queues: dict[str, Queue]
    consumers: dict[str, Consumer]
    """Each consumer is stored under the name of its claim."""
    timers: list[tuple[int, int, str]]
    """This heap has `(time_ns, message number, queue name)` for each end of a delay or expiry."""
    undated: dict[int, str]
    """This maps message numbers to queue names, for messages that were added while the time was
    unknown. They count as delayed, and their `due_ns` and `expires_ns` are still durations."""
    dead_letters: OrderedDict[int, Message]
    dead_bytes: int
    queued_bytes: int
    queued_bytes_max: int
    """This limits all queues together. With 0, the default limit applies."""
    last_message: int
    last_delivery: int
    delayed_bytes: int
    """The delayed messages of all queues cost this much together."""
    revoked_bytes: int
    reply_bytes: int
    """These add up the fields of all queues that have the same names."""

    @property
    def queued_bytes_limit(self) -> int:
        """The limit of all queues together."""
        return self.queued_bytes_max or records.TOTAL_BYTES_DEFAULT

    @property
    def _has_separate_rooms(self) -> bool:
        """Whether the active version keeps revoked messages and replies apart from live ones."""
        return self._active_version >= records.BUSY_QUEUES_SINCE

    @property
    def _has_side_lanes(self) -> bool:
        """Whether the active version keeps messages with a label or losses in `side_lanes`."""
        return self._active_version >= records.ENDINGS_SINCE

    @property
    def _has_delayed_allowance(self) -> bool:
        """Whether the active version counts delayed messages apart from the others."""
        return self._active_version >= records.FULL_QUEUES_SINCE

    def _ensure_queue(self, name: str) -> Queue:
        """Return the queue with a name, and create it if it does not exist."""
        if name not in self.message_queues:
            self.message_queues[name] = Queue()
        return self.message_queues[name]

    def _delete_queue_if_unused(self, name: str) -> None:
        """Delete a queue that has no message, consumer, dead letter or limit of its own."""
        queue = self.message_queues.get(name)
        if queue is None:
            return
        is_used = queue.size_bytes or queue.consumers or queue.dead or queue.size_bytes_max
        if not is_used:
            del self.message_queues[name]

    def _add_queued_bytes(self, queue: Queue, growth: int) -> None:
        queue.size_bytes += growth
        self.queued_bytes += growth

    def _add_delayed_bytes(self, queue: Queue, growth: int) -> None:
        if self._has_delayed_allowance:
            queue.delayed_bytes += growth
            self.delayed_bytes += growth

    # -- messages that nobody holds

    def _delay_message(self, queue: Queue, message: Message) -> None:
        """Store a message as delayed. Its cost must stay the same until `_take_message`."""
        queue.delayed[message.number] = message
        self._add_delayed_bytes(queue, self._count_delayed_bytes(message))

    def _count_delayed_bytes(self, message: Message) -> int:
        """Return what a delayed message takes of the allowance of delayed messages."""
        return 0 if message.is_reply and self._has_separate_rooms else message.cost

    def _take_message(self, queue: Queue, number: int) -> Message:
        """Take out a waiting or delayed message, which the caller then schedules or discards."""
        if number not in queue.delayed:
            return queue.waiting.pop(number)
        message = queue.delayed.pop(number)
        self._add_delayed_bytes(queue, -self._count_delayed_bytes(message))
        return message

    def _add_message(self, message: Message, now_ns: int | None) -> None:
        """Add a new message, whose `due_ns` and `expires_ns` are still durations.

        `now_ns` is None if the time is unknown. A message with a delay or an expiry then stays
        delayed until `_schedule_undated` runs.
        """
        queue = self._ensure_queue(message.queue)
        self._add_queued_bytes(queue, message.cost)
        if message.key:
            queue.keys[message.key] = message.number
        if now_ns is None and (message.due_ns or message.expires_ns):
            message.since_ms = self.entry._time_ns // 10**6
            self._delay_message(queue, message)
            self.undated[message.number] = message.queue
        else:
            self._schedule_from(queue, message, now_ns or 0)

    def _schedule_from(self, queue: Queue, message: Message, now_ns: int) -> None:
        """Turn a message's delay and expiry from durations into times, and schedule it."""
        if message.due_ns:
            message.due_ns += now_ns
        if message.expires_ns:
            message.expires_ns += now_ns
        self._schedule_message(queue, message)

    def _extend_expiry(
        self, queue: Queue, number: int, expires_ns: int, now_ns: int | None
    ) -> None:
        """Keep message `number` at least as long as a new duplicate of it would have been kept.

        `expires_ns` is the duplicate's time to live, or 0 if it never expires. `now_ns` is None if
        the time is unknown. The expiry of an undated message is still a duration.
        """
        message = queue.waiting.get(number) or queue.delayed[number]
        if not (expires_ns and message.expires_ns):
            message.expires_ns = 0
        elif number not in self.undated:
            if now_ns is None:
                now_ns = max(self.clock_ns, self.entry._time_ns)
            message.expires_ns = max(message.expires_ns, now_ns + expires_ns)
        else:
            message.expires_ns = max(message.expires_ns, expires_ns)
        if number not in self.undated:
            due_ns = message.due_ns if number in queue.delayed else 0
            deadlines_ns = [time_ns for time_ns in (due_ns, message.expires_ns) if time_ns]
            if deadlines_ns:
                self._set_timer(min(deadlines_ns), message)

    def _schedule_undated(self) -> None:
        """Start the delays and expiries of messages that were added while the time was unknown.

        The log's clock must be up to date.
        """
        names: dict[str, None] = {}
        for number, name in self.undated.items():
            queue = self.message_queues.get(name)
            if queue is not None and number in queue.delayed:
                self._schedule_from(queue, self._take_message(queue, number), self.clock_ns)
                names[name] = None
        self.undated = {}
        self._dispatch_queues(names)

    def _schedule_message(self, queue: Queue, message: Message) -> None:
        """Let a message wait, be delayed or expire, as its times say."""
        if 0 < message.expires_ns <= self.clock_ns:
            queue.expired += 1
            self._discard_message(queue, message)
            return
        message.since_ms = self.entry._time_ns // 10**6
        timer_ns = message.expires_ns
        if message.due_ns > self.clock_ns:
            self._delay_message(queue, message)
            timer_ns = min(timer_ns or message.due_ns, message.due_ns)
        else:
            queue.waiting[message.number] = message
            if self._has_side_lanes:
                lanes.add_to_lane(queue, message)
            else:
                heappush(queue.lanes[LANE_BY_LOSSES[message.losses]], message.rank)
        if timer_ns:
            self._set_timer(timer_ns, message)

    def _discard_message(self, queue: Queue, message: Message) -> None:
        """Free the bytes and the deduplication key of a message that the caller has taken out."""
        self._add_queued_bytes(queue, -message.cost)
        queue.keys.pop(message.key, None)

    def _set_timer(self, time_ns: int, message: Message) -> None:
        """Look at a message again at a time. Remove obsolete timers if they have piled up."""
        heappush(self.timers, (time_ns, message.number, message.queue))
        timers_max = (
            _TIMERS_PER_MESSAGE * self.queued_bytes // records.MESSAGE_COST_BYTES + HEAP_SLACK
        )
        if len(self.timers) > timers_max:
            self.timers = list(dict.fromkeys(filter(self._find_timer_message, self.timers)))
            heapify(self.timers)

    def _find_timer_message(self, timer: tuple[int, int, str]) -> Message | None:
        """Return a timer's message, or None if it was delivered, removed or rescheduled since."""
        time_ns, number, name = timer
        if (queue := self.message_queues.get(name)) is None:
            return None
        if message := queue.delayed.get(number):
            return message if time_ns in (message.due_ns, message.expires_ns) else None
        message = queue.waiting.get(number)
        return message if message and time_ns == message.expires_ns else None

    def _fire_due_timers(self) -> None:
        """Let messages become due or expire, by the present time in the log.

        One call handles a bounded number of timers.
        """
        if self.undated and self.entry._time_ns <= self.clock_ns:
            self._schedule_undated()
        if not self.timers or self.timers[0][0] > self.clock_ns:
            return
        names: dict[str, None] = {}
        for _ in range(REMOVALS_MAX):
            if not self.timers or self.timers[0][0] > self.clock_ns:
                break
            if message := self._find_timer_message(heappop(self.timers)):
                queue = self.message_queues[message.queue]
                self._take_message(queue, message.number)
                self._schedule_message(queue, message)
                names[message.queue] = None
        for name in names:
            self._compact_lanes(self.message_queues[name])
        self._dispatch_queues(names)

    def _compact_lanes(self, queue: Queue) -> None:
        """Rebuild each lane (a heap of waiting messages) that has mostly expired messages."""
        for lane in (*queue.lanes, *queue.side_lanes.values()):
            if len(lane) > 2 * len(queue.waiting) + HEAP_SLACK:
                lane[:] = [rank for rank in lane if number_in(rank) in queue.waiting]
                heapify(lane)

    # -- handing out

    def after_drain(self) -> None:
        """Hand out the tasks that have waited (`FeatureState.after_drain`)."""
        super().after_drain()
        names = [name for name in self.message_queues if name.startswith(QUEUE_PREFIX)]
        self._dispatch_queues(names)

    def _is_drained(self, name: str) -> bool:
        """Return whether an operator's drain keeps a queue from delivering."""
        return self.is_draining() and name.startswith(QUEUE_PREFIX)

    def _dispatch_queues(self, names: Iterable[str]) -> None:
        """Hand the messages of some queues to their idle consumers, one to each in turn."""
        for name in names:
            queue = self.message_queues.get(name)
            if queue is None:
                continue
            if not self._is_drained(name):
                self._dispatch_lanes(queue)
            self._delete_queue_if_unused(name)

    def _dispatch_lanes(self, queue: Queue) -> None:
        if queue.side_lanes or queue.refusals:
            self._dispatch_all_lanes(queue)
        elif queue.idle:
            self._dispatch_earlier_suspects(queue)
            self._dispatch_usual_lane(queue)

    def _dispatch_usual_lane(self, queue: Queue) -> None:
        """Deliver ordinary messages round-robin, until they or the idle consumers run out."""
        lane = queue.lanes[USUAL]
        while queue.idle and lanes.first_rank(queue, lane, self.clock_ns) is not None:
            owner, _ = queue.idle.popitem(last=False)
            if self.consumers[owner].has_room and self._deliver_next(owner, queue):
                queue.idle[owner] = None

    def _dispatch_all_lanes(self, queue: Queue) -> None:
        """Deliver round-robin from a queue with messages that only some consumers may have.

        If one idle consumer gets nothing, the next still may, so each is tried.
        """
        owners = deque(queue.idle)
        while owners and queue.waiting:
            owner = owners.popleft()
            if not self.consumers[owner].has_room:
                del queue.idle[owner]
            elif self._deliver_next(owner, queue):
                queue.idle.move_to_end(owner)
                owners.append(owner)
            elif lanes.is_all_refused(queue):
                return

    def _dispatch_earlier_suspects(self, queue: Queue) -> None:
        """Offer each idle consumer one message, if some wait whose consumers died repeatedly.

        Such messages are in these two heaps only before the version `ENDINGS_SINCE`.
        """
        if queue.lanes[SUSPECT] or queue.lanes[ALONE]:
            for owner in list(queue.idle):
                if self.consumers[owner].has_room:
                    self._deliver_next(owner, queue)

    def _fill_prefetch(self, owner: str) -> None:
        """Give a consumer all that it has room for, and let it be idle if room is left.

        `owner` is the consumer's name. The most urgent message of all its queues, which has the
        lowest rank, comes first. If the consumer is too busy for that one, it gets no other either.
        """
        consumer = self.consumers[owner]
        if not consumer.has_room:
            return
        queues = [self.message_queues[name] for name in consumer.queues]
        ranks = [
            (choice.rank, position)
            for position, queue in enumerate(queues)
            if queue.waiting and not self._is_drained(consumer.queues[position])
            if (choice := self._choose_message(owner, queue))
        ]
        heapify(ranks)
        while ranks and self.consumers[owner].has_room:
            rank, position = heappop(ranks)
            queue = queues[position]
            choice = self._choose_message(owner, queue)
            if choice and choice.rank == rank:  # else its lane was closed meanwhile
                if choice.must_wait:
                    self._pause_consumer(owner)
                    return
                self._deliver_message(owner, queue, choice)
                choice = self._choose_message(owner, queue)
            if choice:
                heappush(ranks, (choice.rank, position))
        if self.consumers[owner].has_room:
            for queue in queues:
                queue.idle[owner] = None

    def _choose_message(self, owner: str, queue: Queue, *, is_fetch: bool = False) -> Choice | None:
        """Choose the next message for the consumer `owner`, by the rules of the active version.

        None means that it may have none. With `is_fetch`, it has requested a single message.
        """
        consumer = self.consumers[owner]
        if self._has_side_lanes:
            return lanes.choose(queue, owner, consumer, self.clock_ns, is_fetch=is_fetch)
        choice: Choice | None = load_legacy("queues").choose(queue, consumer, self.clock_ns)
        return choice

    def _deliver_next(self, owner: str, queue: Queue, *, is_fetch: bool = False) -> bool:
        """Give a consumer the most urgent message that it may have. Return whether it got one.

        `owner` is the consumer's name. If it is too busy for that message, it is paused, or it
        would stay too busy. With `is_fetch`, it has requested a single message, and is never
        paused.
        """
        choice = self._choose_message(owner, queue, is_fetch=is_fetch)
        if choice is None:
            return False
        if choice.must_wait:
            self._pause_consumer(owner)
            return False
        self._deliver_message(owner, queue, choice)
        return True

    def _pause_consumer(self, owner: str) -> None:
        """Offer a consumer nothing of any queue, until it ends a delivery or renews."""
        for name in self.consumers[owner].queues:
            self.message_queues[name].idle.pop(owner, None)

    def _deliver_message(self, owner: str, queue: Queue, choice: Choice) -> None:
        """Move the chosen message to the consumer `owner`."""
        message = queue.waiting.pop(number_in(heappop(choice.lane)))
        self._free_key(queue, message)
        self._add_delivery(owner, queue, message)

    def _free_key(self, queue: Queue, message: Message) -> None:
        """Take away a message's deduplication key, so that a later message with that key runs."""
        if message.key:
            self._add_queued_bytes(queue, -len(message.key))
            del queue.keys[message.key]
            message.key = ""

    def _add_delivery(self, owner: str, queue: Queue, message: Message) -> None:
        """Let the consumer `owner` hold a message, and wake that consumer's request."""
        consumer = self.consumers[owner]
        message.times += 1
        queue.held += 1
        self.last_delivery = max(self.last_delivery + 1, self.entry.index << _DELIVERY_BITS)
        consumer.last = self.last_delivery
        consumer.held[consumer.last] = message
        if self._has_side_lanes:
            suspects.note_delivery(queue, consumer, consumer.last, self.clock_ns)
        else:
            consumer.lane = max(consumer.lane, LANE_BY_LOSSES[message.losses])
        self.turns.hand_over(owner)

    def _set_prefetch(self, owner: str, wanted: dict[str, int], limit: int) -> list[str]:
        """Set a consumer's queues and its prefetch limit. Return the queues to dispatch next.

        `wanted` maps each queue's name to how many messages all its consumers together may hold.
        """
        consumer = self.consumers[owner]
        earlier_names = consumer.queues
        consumer.queues = list(wanted)
        consumer.limit = limit
        for name in earlier_names:
            queue = self.message_queues[name]
            queue.consumers -= 1
            queue.idle.pop(owner, None)
            if name not in wanted:
                refusals.forget_refusals(queue, owner)
                suspects.cancel_drain(queue, owner)
        for name, held_max in wanted.items():
            queue = self._ensure_queue(name)
            queue.consumers += 1
            queue.held_max = held_max
            if consumer.takes_reports:
                queue.has_reports = True
        return [*earlier_names, *wanted]

    def _skip_silent_consumers(self, names: Iterable[str], cutoff_ns: int) -> None:
        """Let the named queues skip the consumers whose lease was last renewed before `cutoff_ns`.

        When a host dies, a message must not go from one of its consumers to the next.
        """
        for name in names:
            idle = self.message_queues[name].idle
            for owner in list(idle):
                if self.consumers[owner].renewed_ns < cutoff_ns:
                    del idle[owner]
