"""`Replies`: drops the replies in a queue that nobody has used for a time, or that have no room.

As with RabbitMQ's `x-expires`, a consumer, a fetch and a declaration use a queue, and a further
message does not. The time begins no sooner than a message waits. Only replies are dropped.

All replies together have a room of their own, as large as the limit of all queues. To refuse a
reply would fail a task that has run, so beyond that room the fullest queue loses its oldest.

These rules are part of the stored format, from version `records.FULL_QUEUES_SINCE` on. Before
`records.BUSY_QUEUES_SINCE`, replies count like other messages, and only expire.
"""

from __future__ import annotations

from collections import OrderedDict
from heapq import heappop, heappush
from itertools import chain
from typing import Final

from rafthttp.features.queues import records
from rafthttp.features.queues.dispatch import HEAP_SLACK, Dispatcher
from rafthttp.features.queues.fullest import FullestQueues
from rafthttp.features.queues.operations import PutReply
from rafthttp.features.queues.records import Message, Queue
from rafthttp.state.expiring import REMOVALS_MAX
from rafthttp.state.since import since

_DROPS_PER_COPY: Final = 10_000
"""To find its first item, a dictionary passes all that were removed before it. A copy has none."""


@since(records.FULL_QUEUES_SINCE, last_dropped_reply=records.BUSY_QUEUES_SINCE)
class Replies(Dispatcher):
    """The fields of `QueueState` for replies. Each key is the name of a queue."""

    __slots__ = ("_fullest",)

    declared_expiries_ns: OrderedDict[str, int]
    """The expiries that callers have declared, the oldest first. Their queues need not exist."""
    reply_deadlines_ns: dict[str, int]
    """These queues lose their replies at these times, unless they are used before."""
    reply_timers: list[tuple[int, str]]
    """This heap has those deadlines. Its top is never obsolete, so no entry is written in vain."""
    last_dropped_reply: tuple[str, int] | None = None
    """This queue was the last to lose a reply for lack of room, at this time of the log's clock."""

    def wake_all(self) -> None:
        """Also let go of the queues that a snapshot has replaced (`FeatureState.wake_all`)."""
        super().wake_all()
        self._fullest: FullestQueues | None = None

    def _declare_replies(self, name: str, expires_ns: int) -> None:
        """Store for how long a queue may be unused. The declaration counts as a use."""
        declared = self.declared_expiries_ns
        declared[name] = expires_ns
        declared.move_to_end(name)
        if len(declared) > records.QUEUES_MAX:
            declared.popitem(last=False)
        if name in self.message_queues:
            self.message_queues[name].replies_expire_ns = expires_ns
            self._note_use(name)

    def _make_reply(self, message: Message, put: PutReply) -> None:
        """Let a new message expire with its queue. A declared expiry goes before the sender's."""
        message.is_reply = True
        queue = self._ensure_queue(put.queue)
        if queue.replies_expire_ns is None:
            queue.replies_expire_ns = self.declared_expiries_ns.get(put.queue, put.queue_expires_ns)

    def _add_message(self, message: Message, now_ns: int | None) -> None:
        """Also count a reply."""
        if message.is_reply:
            self._count_reply(self._ensure_queue(message.queue), message, 1)
        super()._add_message(message, now_ns)

    def _discard_message(self, queue: Queue, message: Message) -> None:
        """Also free the room of a reply."""
        super()._discard_message(queue, message)
        if message.is_reply:
            self._count_reply(queue, message, -1)

    def _count_reply(self, queue: Queue, reply: Message, sign: int) -> None:
        """Add or subtract a reply's cost, without the key, which a delivery takes away."""
        if self._has_separate_rooms:
            growth = sign * (reply.cost - len(reply.key))
            queue.reply_bytes += growth
            self.reply_bytes += growth
            if (fullest := self._get_fullest()) is not None:
                fullest.add(reply.queue)

    def _get_fullest(self) -> FullestQueues | None:
        """Return the index of the queues, once the room of this state has been full."""
        fullest: FullestQueues | None = getattr(self, "_fullest", None)
        return fullest if fullest is not None and fullest.queues is self.message_queues else None

    def _drop_excess_replies(self, added_bytes: int) -> None:
        """Make room after a reply of this cost was added, and offered to the consumers.

        A reply that is larger than the whole room stays until the next one. An excess from before,
        as after the limit was lowered, goes in steps of `REMOVALS_MAX`.
        """
        excess_bytes = self.reply_bytes - self.queued_bytes_limit
        if added_bytes > self.queued_bytes_limit:
            excess_bytes -= added_bytes
        if excess_bytes <= 0:
            return
        fullest = self._get_fullest() or FullestQueues(self.message_queues)
        self._fullest = fullest
        earlier_excess_bytes = excess_bytes - added_bytes
        dropped_count = 0
        all_held: set[str] = set()
        while excess_bytes > (0 if dropped_count < REMOVALS_MAX else max(earlier_excess_bytes, 0)):
            name = fullest.pop()
            if name in all_held:
                continue
            queue = self.message_queues[name]
            excess_bytes -= queue.reply_bytes
            if self._drop_oldest_reply(name):
                dropped_count += 1
                excess_bytes += queue.reply_bytes
                fullest.add(name)  # `wake_all` may have taken the index from `_count_reply`
            else:  # held replies cannot be dropped, and other queues must not pay for them
                all_held.add(name)
        for name in all_held:
            fullest.add(name)

    def _drop_oldest_reply(self, name: str) -> bool:
        """Drop the reply that has waited longest in a queue. Return False if all are held."""
        queue = self.message_queues[name]
        messages = chain(queue.waiting.values(), queue.delayed.values())
        reply = next((message for message in messages if message.is_reply), None)
        if reply is None:
            return False
        self._discard_message(queue, self._take_message(queue, reply.number))
        queue.expired += 1
        if queue.expired % _DROPS_PER_COPY == 0:
            queue.waiting = dict(queue.waiting)
        self.last_dropped_reply = (name, self.clock_ns)
        self._compact_lanes(queue)
        self._delete_queue_if_unused(name)
        return True

    def _note_use(self, name: str) -> None:
        """Let the time for which a queue is unused begin again."""
        self._cancel_deadline(name)
        self._update_deadline(name)

    def _delete_queue_if_unused(self, name: str) -> None:
        """Also start or stop the time of its replies. Each change of a queue ends here."""
        super()._delete_queue_if_unused(name)
        self._update_deadline(name)

    def _update_deadline(self, name: str) -> None:
        """Let a queue of replies have a deadline just while messages wait without a consumer."""
        queue = self.message_queues.get(name)
        if queue is None or not queue.replies_expire_ns or queue.consumers or not queue.waiting:
            self._cancel_deadline(name)
        elif name not in self.reply_deadlines_ns:
            # The entry that removes a lost consumer does not advance the log's clock.
            deadline_ns = max(self.clock_ns, self.entry._time_ns) + queue.replies_expire_ns
            self.reply_deadlines_ns[name] = deadline_ns
            heappush(self.reply_timers, (deadline_ns, name))

    def _cancel_deadline(self, name: str) -> None:
        """Remove a queue's deadline if it has one, and obsolete timers."""
        deadlines = self.reply_deadlines_ns
        if deadlines.pop(name, None) is None:
            return
        timers = self.reply_timers
        if len(timers) > 2 * len(deadlines) + HEAP_SLACK:
            timers[:] = sorted((time_ns, other) for other, time_ns in deadlines.items())
        while timers and deadlines.get(timers[0][1]) != timers[0][0]:
            heappop(timers)

    def _has_expired_replies(self, now_ns: int) -> bool:
        return bool(self.reply_timers) and self.reply_timers[0][0] <= now_ns

    def _fire_due_timers(self) -> None:
        """Also drop expired replies. After `REMOVALS_MAX`, further queues wait for a later call."""
        super()._fire_due_timers()
        seen_count = 0
        while seen_count < REMOVALS_MAX and self._has_expired_replies(self.clock_ns):
            _, name = self.reply_timers[0]
            queue = self.message_queues[name]
            seen_count += len(queue.waiting)
            for message in list(queue.waiting.values()):
                if message.is_reply:
                    self._discard_message(queue, self._take_message(queue, message.number))
                    queue.expired += 1
            self._compact_lanes(queue)
            self._cancel_deadline(name)
            if not queue.held:  # no reply can return, so the other messages need no deadline
                queue.replies_expire_ns = None
            self._delete_queue_if_unused(name)
