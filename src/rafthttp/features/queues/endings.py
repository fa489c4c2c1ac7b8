"""`Settler`: what becomes of a message when its delivery ends, and the dead letters."""

from __future__ import annotations

from typing import Final

from rafthttp.features.queues import records, refusals, suspects
from rafthttp.features.queues.operations import Settlement
from rafthttp.features.queues.records import LANE_BY_LOSSES, USUAL, Consumer, Message, Queue
from rafthttp.features.queues.revocations import Revocations

_FAILED_ATTEMPTS: Final = frozenset({"retry", "dead", "reported", "timeout", "last timeout"})


class Settler(Revocations):
    """Acks, requeues or dead-letters held messages. The caller then dispatches their queues."""

    def _settle_delivery(self, owner: str, settlement: Settlement) -> str:
        """Apply a consumer's ack, failure or timeout of a delivery, and return the queue's name.

        A task that has timed out may still run, so its message stays held. The next settlement of
        that delivery, of whatever kind, applies the outcome that the timeout has stored.
        """
        consumer = self.consumers[owner]
        delivery = settlement.delivery
        message = consumer.held[delivery]
        queue = self.message_queues[message.queue]
        consumer.suspects.pop(delivery, None)
        if delivery in consumer.timeouts:
            self._remove_delivery(queue, consumer, delivery)
            self._end_timeout(queue, message, consumer.timeouts.pop(delivery))
            return message.queue
        _count_failure(queue, message, settlement)
        if settlement.event in ("retry", "timeout"):
            refusals.remove_label(message)
        if settlement.event == "timeout":
            consumer.timeouts[delivery] = settlement.pause_ns
        elif settlement.event == "last timeout":
            consumer.timeouts[delivery] = None
        else:
            self._remove_delivery(queue, consumer, delivery)
            self._apply_disposition(owner, queue, message, settlement)
        return message.queue

    def _remove_delivery(self, queue: Queue, consumer: Consumer, delivery: int) -> None:
        """Take a message from its consumer.

        Before the state version `ENDINGS_SINCE`, `consumer.lane` restricts a consumer that holds a
        message suspected of crashes. Removing that message lifts the restriction.
        """
        message = consumer.held.pop(delivery)
        self._count_end_of_delivery(queue, consumer, delivery, message)
        if consumer.lane != USUAL and LANE_BY_LOSSES[message.losses] != USUAL:
            consumer.lane = USUAL

    def _count_end_of_delivery(
        self, queue: Queue, consumer: Consumer, delivery: int, message: Message
    ) -> None:
        queue.held -= 1
        if delivery in consumer.revoked:
            consumer.revoked.remove(delivery)
            queue.held_revoked -= 1
            self._add_revoked_bytes(queue, -message.cost)

    def _apply_disposition(
        self, owner: str, queue: Queue, message: Message, settlement: Settlement
    ) -> None:
        """Ack, dead-letter or requeue a message that the consumer `owner` no longer holds.

        "reported" is a dead letter whose failure is stored already. "lost" means that the worker
        ended during the run. "refused" means that this consumer cannot run the message: it gets
        none with that label during the pause, but other consumers may have them at once.
        """
        match settlement.event:
            case "done":
                if not message.is_report:
                    queue.done += 1
                self._discard_message(queue, message)
            case "dead" | "reported":
                if settlement.label and message.refused_ns:
                    # Thousands may reach their end together, so others get a turn in between.
                    self._refuse_label(owner, queue, message, 0)
                self._add_dead_letter(queue, message, is_reported=settlement.event == "reported")
            case "lost":
                self._count_loss(self.consumers[owner], queue, message)
            case "refused" if settlement.label and not message.is_report:
                refusals.label_refused(queue, message, settlement.label, self.clock_ns)
                self._refuse_label(owner, queue, message, settlement.pause_ns)
                since_ms = message.since_ms
                self._requeue_message(queue, message, 0)
                message.since_ms = since_ms  # operators must see for how long it has waited
            case _:
                self._requeue_message(queue, message, settlement.pause_ns)

    def _end_timeout(self, queue: Queue, message: Message, pause_ns: int | None) -> None:
        """Requeue a message that has timed out, or dead-letter it if `pause_ns` is None."""
        if pause_ns is None:
            self._add_dead_letter(queue, message)
        else:
            self._requeue_message(queue, message, pause_ns)

    def _refuse_label(self, owner: str, queue: Queue, message: Message, pause_ns: int) -> None:
        """Give the consumer `owner` no message with this message's label during a pause.

        Messages share a label if they were refused for the same reason, such as an unknown task.
        """
        if message.queue in self.consumers[owner].queues:
            refusals.add_refusal(queue, message.label, owner, self.clock_ns, pause_ns)

    def _requeue_message(self, queue: Queue, message: Message, pause_ns: int) -> None:
        message.due_ns = self.clock_ns + pause_ns if pause_ns else 0
        self._schedule_message(queue, message)

    def _count_loss(self, consumer: Consumer, queue: Queue, message: Message) -> None:
        """Count that a message's consumer died. Requeue it, or dead-letter it after too many."""
        message.losses += 1
        if self._has_side_lanes:
            is_dead = suspects.is_guilty(consumer, message.losses)
        else:
            is_dead = message.losses >= len(LANE_BY_LOSSES)
        if is_dead:
            self._add_dead_letter(queue, message)
        else:
            self._schedule_message(queue, message)

    def _recover_deliveries(self, consumer: Consumer, is_stopping: bool) -> list[str]:
        """Take back the messages of a consumer that was lost, and return their queues.

        If it was stopping, they have not killed it, and count no loss.
        """
        held = consumer.held
        consumer.held = {}
        for delivery, message in held.items():
            queue = self.message_queues[message.queue]
            self._count_end_of_delivery(queue, consumer, delivery, message)
            if delivery in consumer.timeouts:
                self._end_timeout(queue, message, consumer.timeouts[delivery])
                continue
            loss = Settlement(delivery, message.number, "lost", error="its consumer was lost")
            _count_failure(queue, message, loss)
            if is_stopping:
                self._schedule_message(queue, message)
            else:
                self._count_loss(consumer, queue, message)
        return [message.queue for message in held.values()]

    def _add_dead_letter(
        self, queue: Queue, message: Message, *, is_reported: bool = False
    ) -> None:
        """Make a message a dead letter. With `is_reported`, its failure is stored already.

        Otherwise, if the queue's consumers take reports, a copy is queued by which a worker marks
        the task's result as failed. Such a report is itself only dropped.
        """
        self._discard_keeping_id(queue, message)
        if message.is_report:  # its dead letter exists already
            return
        if queue.has_reports and not is_reported:
            self._add_report(message)
        message.since_ms = self.entry._time_ns // 10**6
        self.dead_letters[message.number] = message
        self.dead_bytes += message.cost
        queue.dead += 1
        queue.dead_bytes += message.cost
        self._evict_dead_letters(message.queue)

    def _evict_dead_letters(self, grown_name: str) -> None:
        """While dead letters exceed their limits, drop the oldest of the queue with the most.

        The queue `grown_name` has just got one. If it takes half of the room, no search is needed.
        """
        queues = self.message_queues
        grown_queue = queues[grown_name]
        while len(self.dead_letters) > 1 and (
            len(self.dead_letters) > records.DEAD_MAX or self.dead_bytes > records.DEAD_BYTES_MAX
        ):
            name = grown_name
            if grown_queue.dead_share < 1 / 2:
                name = max(queues, key=lambda candidate: queues[candidate].dead_share)
            oldest = next(letter for letter in self.dead_letters.values() if letter.queue == name)
            self._free_revocation_id(self._pop_dead_letter(oldest.number))
            queues[name].expired += 1
            self._delete_queue_if_unused(name)

    def _pop_dead_letter(self, number: int) -> Message:
        message = self.dead_letters.pop(number)
        self.dead_bytes -= message.cost
        queue = self.message_queues[message.queue]
        queue.dead -= 1
        queue.dead_bytes -= message.cost
        return message

    def _add_report(self, dead_letter: Message) -> None:
        """Queue a copy of a dead letter for a worker that fails its result. No limit counts."""
        self.last_message += 1
        # A caller should not wait for the backlog. But refused messages may end by the thousand.
        priority = dead_letter.priority if dead_letter.refused_ns else records.PRIORITY_MAX
        report = Message(
            self.last_message,
            dead_letter.queue,
            dead_letter.body,
            priority,
            error=dead_letter.error,
            measure=dead_letter.measure,
            label=records.REPORT_LABEL,
            dead_letter=dead_letter.number,
        )
        self._add_message(report, self.clock_ns)

    def _withdraw_reports(self, queue: Queue, revived: set[int]) -> None:
        """Drop the reports that no worker has yet, so that no error callback meets the new run.

        A report is a queued copy of a dead letter, by which a worker marks the task's result as
        failed. `revived` has the numbers of the dead letters that run again.
        """
        for messages in (queue.waiting, queue.delayed):
            reports = [message for message in messages.values() if message.dead_letter in revived]
            for report in reports:
                self._take_message(queue, report.number)
                self._discard_message(queue, report)


def _count_failure(queue: Queue, message: Message, settlement: Settlement) -> None:
    """Update the counts and the error of a message, if its delivery has failed."""
    is_failed_attempt = settlement.event in _FAILED_ATTEMPTS
    if is_failed_attempt:
        message.attempts += 1
    if is_failed_attempt or settlement.error or settlement.event == "lost":
        queue.failures += 1
    if settlement.error and not message.is_report:  # a report keeps its dead letter's error
        message.error = settlement.error
