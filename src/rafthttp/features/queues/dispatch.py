"""`Dispatch`: the messages of all queues, and the rules by which they reach consumers.

After each command, no consumer with room could get another message. So a new message only needs the
first idle consumer of its queue, and a consumer with new room only needs its own queues. A consumer
that seems dead, or must make room for a suspect, is passed over until it next writes.
"""

from __future__ import annotations

from collections import OrderedDict, deque
from collections.abc import Iterable
from heapq import heapify, heappop, heappush
from typing import Final

from rafthttp.features.cache.state import CacheState
from rafthttp.features.locks.state import Locks
from rafthttp.features.queues import lanes, records, refusals, suspects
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

_DELIVERY_BITS: Final = 10
"""Deliveries are numbered by the log index, so the restore of a backup repeats no number. That
index is then the time in microseconds, which leaves these of 63 bits until the year 2255."""

_SLACK: Final = 64
"""A heap is made anew if it has so many items more than a multiple of those that may count."""


class Dispatch(Locks, CacheState):
    """The fields of `QueueState`. Its commands call these methods."""

    message_queues: dict[str, Queue]
    consumers: dict[str, Consumer]
    """By the names of their claims."""
    timers: list[tuple[int, int, str]]
    """A heap of the time, the number and the queue of messages that become due or expire."""
    undated: dict[int, str]
    """The queues of delayed messages whose times still count from 0, by their numbers."""
    dead_letters: OrderedDict[int, Message]
    dead_bytes: int
    queued_bytes: int
    queued_bytes_max: int
    """0 for the default."""
    last_message: int
    last_delivery: int

    @property
    def _has_side_lanes(self) -> bool:
        return self._active_version >= records.ENDINGS_SINCE

    def _queue(self, name: str) -> Queue:
        return self.message_queues.get(name) or self.message_queues.setdefault(name, Queue())

    def _forget_unused(self, name: str) -> None:
        queue = self.message_queues.get(name)
        if queue and not (
            queue.size_bytes or queue.consumers or queue.dead or queue.size_bytes_max
        ):
            del self.message_queues[name]

    def _resize(self, queue: Queue, growth: int) -> None:
        queue.size_bytes += growth
        self.queued_bytes += growth

    # -- messages that nobody holds

    def _admit(self, message: Message, now_ns: int | None) -> None:
        """Add a message whose times count from now. If that is not known, it waits for `_date`."""
        queue = self._queue(message.queue)
        self._resize(queue, message.cost)
        if message.key:
            queue.keys[message.key] = message.number
        if now_ns is None and (message.due_ns or message.expires_ns):
            message.since_ms = self.entry._time_ns // 10**6
            queue.delayed[message.number], self.undated[message.number] = message, message.queue
        else:
            self._begin(queue, message, now_ns or 0)

    def _begin(self, queue: Queue, message: Message, now_ns: int) -> None:
        message.due_ns = message.due_ns and now_ns + message.due_ns
        message.expires_ns = message.expires_ns and now_ns + message.expires_ns
        self._place(queue, message)

    def _prolong(self, queue: Queue, number: int, expires_ns: int, now_ns: int | None) -> None:
        """Let a message last as long as the new one that it stands for would."""
        message = queue.waiting.get(number) or queue.delayed[number]
        if not (expires_ns and message.expires_ns):
            message.expires_ns = 0
        elif number not in self.undated:
            now_ns = max(self.clock_ns, self.entry._time_ns) if now_ns is None else now_ns
            message.expires_ns = max(message.expires_ns, now_ns + expires_ns)
        else:
            message.expires_ns = max(message.expires_ns, expires_ns)
        if number not in self.undated:
            times = message.due_ns if number in queue.delayed else 0, message.expires_ns
            if time_ns := min(filter(None, times), default=0):
                self._set_timer(time_ns, message)

    def _date(self) -> None:
        """Let the times of undated messages count from the clock, which is up to date."""
        names: dict[str, None] = {}
        for number, name in self.undated.items():
            if (queue := self.message_queues.get(name)) and number in queue.delayed:
                self._begin(queue, queue.delayed.pop(number), self.clock_ns)
                names[name] = None
        self.undated = {}
        self._offer(names)

    def _place(self, queue: Queue, message: Message) -> None:
        """Let a message wait, be delayed or expire, as its times say."""
        if 0 < message.expires_ns <= self.clock_ns:
            queue.expired += 1
            self._drop(queue, message)
            return
        message.since_ms, time_ns = self.entry._time_ns // 10**6, message.expires_ns
        if message.due_ns > self.clock_ns:
            queue.delayed[message.number] = message
            time_ns = min(time_ns or message.due_ns, message.due_ns)
        else:
            queue.waiting[message.number] = message
            if self._has_side_lanes:
                lanes.add_to_lane(queue, message)
            else:
                heappush(queue.lanes[LANE_BY_LOSSES[message.losses]], message.rank)
        if time_ns:
            self._set_timer(time_ns, message)

    def _drop(self, queue: Queue, message: Message) -> None:
        self._resize(queue, -message.cost)
        queue.keys.pop(message.key, None)

    def _set_timer(self, time_ns: int, message: Message) -> None:
        heappush(self.timers, (time_ns, message.number, message.queue))
        if len(self.timers) > 3 * self.queued_bytes // records.MESSAGE_COST_BYTES + _SLACK:
            self.timers = list(dict.fromkeys(filter(self._timed, self.timers)))
            heapify(self.timers)

    def _timed(self, timer: tuple[int, int, str]) -> Message | None:
        """Return the message of a timer, unless that no longer counts."""
        time_ns, number, name = timer
        if (queue := self.message_queues.get(name)) is None:
            return None
        if message := queue.delayed.get(number):
            return message if time_ns in (message.due_ns, message.expires_ns) else None
        message = queue.waiting.get(number)
        return message if message and time_ns == message.expires_ns else None

    def _pass_time(self) -> None:
        """Let messages become due or expire, by the present time in the log."""
        if self.undated and self.entry._time_ns <= self.clock_ns:
            self._date()
        names: dict[str, None] = {}
        for _ in range(REMOVALS_MAX):
            if not self.timers or self.timers[0][0] > self.clock_ns:
                break
            if message := self._timed(heappop(self.timers)):
                queue = self.message_queues[message.queue]
                del (queue.delayed if message.number in queue.delayed else queue.waiting)[
                    message.number
                ]
                self._place(queue, message)
                names[message.queue] = None
        for name in names:
            queue = self.message_queues[name]
            for lane in (*queue.lanes, *queue.side_lanes.values()):
                if len(lane) > 2 * len(queue.waiting) + _SLACK:
                    lane[:] = [one for one in lane if number_in(one) in queue.waiting]
                    heapify(lane)
        self._offer(names)

    # -- handing out

    def _offer(self, names: Iterable[str]) -> None:
        """Hand the messages of some queues to their idle consumers, one to each in turn."""
        for name in names:
            queue = self.message_queues.get(name)
            if queue is None:
                continue
            if queue.side_lanes or queue.refusals:
                self._offer_all_lanes(queue)
            else:
                self._offer_earlier_suspects(queue)
                self._offer_usual_lane(queue)
            self._forget_unused(name)

    def _offer_usual_lane(self, queue: Queue) -> None:
        lane = queue.lanes[USUAL]
        while queue.idle and lanes.first_rank(queue, lane, self.clock_ns) is not None:
            owner, _ = queue.idle.popitem(last=False)
            if self.consumers[owner].has_room and self._give_next(owner, queue):
                queue.idle[owner] = None

    def _offer_all_lanes(self, queue: Queue) -> None:
        """Ask every idle consumer, because each may have other lanes."""
        owners = deque(queue.idle)
        while owners and queue.waiting:
            owner = owners.popleft()
            if not self.consumers[owner].has_room:
                del queue.idle[owner]
            elif self._give_next(owner, queue):
                queue.idle.move_to_end(owner)
                owners.append(owner)
            elif lanes.is_all_refused(queue):
                return

    def _offer_earlier_suspects(self, queue: Queue) -> None:
        """Serve the two lanes that are only used before `ENDINGS_SINCE`."""
        if queue.lanes[SUSPECT] or queue.lanes[ALONE]:
            for owner in list(queue.idle):
                if self.consumers[owner].has_room:
                    self._give_next(owner, queue)

    def _fill(self, owner: str) -> None:
        """Give a consumer all that it has room for, and let it be idle if room is left."""
        consumer = self.consumers[owner]
        if not consumer.has_room:
            return
        queues = [self.message_queues[name] for name in consumer.queues]
        ranks = [
            (choice.rank, position)
            for position, queue in enumerate(queues)
            if queue.waiting and (choice := self._choose(owner, queue))
        ]
        heapify(ranks)
        while ranks and self.consumers[owner].has_room:
            rank, position = heappop(ranks)
            queue = queues[position]
            choice = self._choose(owner, queue)
            if choice and choice.rank == rank:  # else its lane was closed meanwhile
                if choice.must_wait:
                    self._pause_consumer(owner)
                    return
                self._hand_out(owner, queue, choice)
                choice = self._choose(owner, queue)
            if choice:
                heappush(ranks, (choice.rank, position))
        if self.consumers[owner].has_room:
            for queue in queues:
                queue.idle[owner] = None

    def _choose(self, owner: str, queue: Queue, *, is_fetch: bool = False) -> Choice | None:
        consumer = self.consumers[owner]
        if self._has_side_lanes:
            return lanes.choose(queue, owner, consumer, self.clock_ns, is_fetch=is_fetch)
        return lanes.choose_by_earlier_rules(queue, consumer, self.clock_ns)

    def _give_next(self, owner: str, queue: Queue, *, is_fetch: bool = False) -> bool:
        """Give a consumer the most urgent message that it may have. Return whether it got one."""
        choice = self._choose(owner, queue, is_fetch=is_fetch)
        if choice is None:
            return False
        if choice.must_wait:
            self._pause_consumer(owner)
            return False
        self._hand_out(owner, queue, choice)
        return True

    def _pause_consumer(self, owner: str) -> None:
        """Offer a consumer nothing of any queue, until it ends a delivery or renews."""
        for name in self.consumers[owner].queues:
            self.message_queues[name].idle.pop(owner, None)

    def _hand_out(self, owner: str, queue: Queue, choice: Choice) -> None:
        consumer = self.consumers[owner]
        message = queue.waiting.pop(number_in(heappop(choice.lane)))
        if message.key:
            self._resize(queue, -len(message.key))
            del queue.keys[message.key]
            message.key = ""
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

    def _want(self, owner: str, wanted: dict[str, int], limit: int) -> list[str]:
        """Change a consumer's wish, and return the queues to `_offer` afterwards."""
        consumer = self.consumers[owner]
        before, consumer.queues, consumer.limit = consumer.queues, list(wanted), limit
        for name in before:
            queue = self.message_queues[name]
            queue.consumers -= 1
            queue.idle.pop(owner, None)
            if name not in wanted:
                refusals.forget_refusals(queue, owner)
                suspects.cancel_drain(queue, owner)
        for name, held_max in wanted.items():
            queue = self._queue(name)
            queue.consumers += 1
            queue.held_max = held_max
            if consumer.takes_reports:
                queue.has_reports = True
        return [*before, *wanted]

    def _pass_over(self, names: Iterable[str], renewed_ns: int) -> None:
        """Offer nothing more to the consumers of some queues that have not renewed since a time.

        When a host dies, a message must not go from one of its consumers to the next.
        """
        for name in names:
            idle = self.message_queues[name].idle
            for owner in [one for one in idle if self.consumers[one].renewed_ns < renewed_ns]:
                del idle[owner]

    def _upgrade_lanes(self) -> None:
        """Sort the messages that wait or are held by the rules of `ENDINGS_SINCE`."""
        for queue in self.message_queues.values():
            queue.lanes = Queue().lanes
            for message in queue.waiting.values():
                lanes.add_to_lane(queue, message)
        for consumer in self.consumers.values():
            consumer.lane = USUAL
            for delivery, message in consumer.held.items():
                queue = self.message_queues[message.queue]
                suspects.note_delivery(queue, consumer, delivery, self.clock_ns)
