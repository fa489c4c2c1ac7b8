"""A channel of kombu: it declares, publishes and consumes. Each has one consumer of the cluster."""

from __future__ import annotations

import itertools
import logging
from collections import deque
from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import partial
from typing import Any, Final, NamedTuple, Protocol

from rafthttp.client.features.queues import ClientConsumer
from rafthttp.contrib.celery.main_process import after_stores, find_main_process
from rafthttp.contrib.celery.messages import Message
from rafthttp.contrib.celery.publishing import PublishingChannel
from rafthttp.contrib.celery.sequels import read_task_id
from rafthttp.features.locks.claims import TTL_SECONDS_MIN
from rafthttp.features.queues import calls
from rafthttp.features.queues.consumer import Delivery
from rafthttp.features.queues.records import LEASE_SECONDS_MAX, Disposition
from rafthttp.raft.errors import ConfigError, RaftError
from rafthttp.raft.support.bounded_log import BoundedLog
from rafthttp.raft.support.durations import seconds_of

_log: Final = BoundedLog(logging.getLogger("rafthttp.contrib.celery"))
_PREFETCH_MAX: Final = 10_000
_CANCEL_SECONDS: Final = 2.0


class _Reader(NamedTuple):
    tag: str
    no_ack: bool
    callback: Callable[[Message], object]


class Worker(Protocol):
    """The Celery worker whose tasks a channel consumes."""

    @property
    def concurrency(self) -> int:
        """How many tasks can run at a time."""

    @property
    def tasks_in_pool(self) -> int:
        """How many tasks run, or wait only for a free slot."""

    @property
    def is_stop_requested(self) -> bool:
        """Whether a signal or a command has asked the worker to stop."""

    def take_report(self, message: Message) -> None:
        """Store and settle the report of a dead letter, without blocking the caller."""


class Channel(PublishingChannel):
    """The base class declares and publishes; this one consumes.

    Attributes:
        deliveries_max: a transport option; a message that is requeued so often is a dead letter.
        consumer_ttl: a transport option; the seconds after which a silent worker loses its tasks.
        worker: None for any other consumer, such as a monitor. That gets no reports.
    """

    from_transport_options = ("lowest_priority_first", "deliveries_max", "consumer_ttl")
    deliveries_max = 10
    consumer_ttl = 10.0
    do_restore = False
    worker: Worker | None = None

    @classmethod
    def check(cls, options: Mapping[str, Any]) -> None:
        """Raise `ConfigError` or `TypeError` if one of these transport options is not valid."""
        if not isinstance(options.get("lowest_priority_first", False), bool):
            raise TypeError("lowest_priority_first must be True or False")
        calls.check_number(options.get("deliveries_max", cls.deliveries_max), "deliveries_max", 1)
        ttl = seconds_of(options.get("consumer_ttl", cls.consumer_ttl), "consumer_ttl")
        if not TTL_SECONDS_MIN <= ttl <= LEASE_SECONDS_MAX:
            bounds = f"at least {TTL_SECONDS_MIN}, and at most {LEASE_SECONDS_MAX}"
            raise ConfigError(f"consumer_ttl is {ttl}; it must be {bounds}")

    def __init__(self, connection: Any, **options: Any) -> None:
        super().__init__(connection, **options)
        self._readers: dict[str, _Reader] = {}
        self._consumer: ClientConsumer | None = None
        self._arrived: deque[Delivery] = deque()
        self._held: dict[str, Message] = {}
        self._tags = map(str, itertools.count(1))

    def basic_consume(
        self, queue: str, no_ack: bool, callback: Any, consumer_tag: Any, **_: Any
    ) -> str:
        """Pass the messages of a queue to a callback, from `drain_events` or the event loop."""
        self._readers[queue] = _Reader(consumer_tag, no_ack, callback)
        self._want()
        self.connection.bell.ring()
        return str(consumer_tag)

    def basic_cancel(self, consumer_tag: str) -> None:
        """Undo `basic_consume`, and return the messages that the callback has not got yet."""
        self._readers = {k: one for k, one in self._readers.items() if one.tag != consumer_tag}
        self._want()
        if self._consumer is not None:
            with suppress(RaftError):  # `close` and `deliver` return those that arrive later
                self._consumer.flush(_CANCEL_SECONDS)
            for delivery in self._arrived.copy():
                if self._queue_of(delivery) not in self._readers:
                    self._arrived.remove(delivery)
                    self._consumer.requeue(delivery.number)

    def basic_qos(
        self, prefetch_size: int = 0, prefetch_count: int = 0, apply_global: bool = False
    ) -> None:
        """Set how many messages the channel may hold."""
        self.qos.prefetch_count = prefetch_count
        self._want()

    def declare_worker(self) -> None:
        """Tell the cluster of a requested stop or a resized pool. Signal handlers may call this."""
        if self._consumer is not None:
            self._want()

    def _want(self) -> None:
        worker = self.worker
        if worker is not None and worker.is_stop_requested:
            if self._consumer is not None:
                self._consumer.begin_stop()
            return
        queues = [self._prefix + one for one in self._readers if one not in self._private]
        if queues or self._consumer is not None:
            limit = min(self.qos.prefetch_count or _PREFETCH_MAX, _PREFETCH_MAX)
            concurrency = self._count_slots(worker) if worker and queues else None
            self._joined().set_prefetch(queues, limit, concurrency)

    def _count_slots(self, worker: Worker) -> int:
        """Return the size of the pool, plus the messages that wait for a rate limit or an ETA."""
        return worker.concurrency + max(len(self._held) - worker.tasks_in_pool, 0)

    def _declare_slots(self, *, is_urgent: bool) -> None:
        consumer = self._consumer
        if consumer is not None and self.worker is not None:
            consumer.set_concurrency(self._count_slots(self.worker), is_urgent=is_urgent)

    def _joined(self) -> ClientConsumer:
        if self._consumer is None:
            arrived, ring = self._arrived, self.connection.bell.ring

            def take(delivery: Delivery) -> None:
                arrived.append(delivery)
                ring()

            client, on_lost = self._cluster.client, self.connection.on_lost
            self._consumer = ClientConsumer(
                client, take, on_lost, ttl=self.consumer_ttl, takes_reports=self.worker is not None
            )
        return self._consumer

    def _queue_of(self, delivery: Delivery) -> str:
        return delivery.queue.removeprefix(self._prefix)

    def deliver_broadcast(self) -> bool:
        """Pass one broadcast to its callback, and return whether there was one."""
        for queue, reader in self._readers.items():
            if queue in self._private and (message := self._next_broadcast(queue)):
                reader.callback(message)
                return True
        return False

    def _next_broadcast(self, queue: str) -> Message | None:
        private = self._private[queue]
        while private.arrived:
            try:
                if (body := private.arrived.popleft()) is None:
                    raise ValueError("this process fell behind, or a member has restarted")
                message = Message(body, self, next(self._tags), None)
            except ValueError as error:
                _log.warning("the queue %r has missed messages: %s", queue, error)
                continue
            route = message.delivery_info
            if private.accepts(route.get("exchange"), route.get("routing_key") or ""):
                return message
        return None

    def deliver(self) -> bool:
        """Pass one message of a queue to its callback, and return whether there was one."""
        while self._arrived:
            delivery = self._arrived.popleft()
            if (reader := self._readers.get(self._queue_of(delivery))) is None:
                self._joined().requeue(delivery.number)
            elif message := self._open(delivery, no_ack=reader.no_ack):
                if self.worker is None:
                    reader.callback(message)
                elif delivery.is_report:
                    self.worker.take_report(message)
                else:
                    self._pass_to_worker(reader, message)
                self._declare_slots(is_urgent=delivery.losses > 0)
                return True
        return False

    def _pass_to_worker(self, reader: _Reader, message: Message) -> None:
        """Count an error against its message. Celery would end the worker, and each next one."""
        try:
            reader.callback(message)
        except self.connection.connection_errors:
            raise
        except Exception as error:
            message.count_error(error)
            if isinstance(error, MemoryError):
                raise
            _log.warning("a worker could not handle a message, and requeues it: %.500r", error)

    def _open(self, delivery: Delivery, *, no_ack: bool) -> Message | None:
        if delivery.is_lost:
            return None
        try:
            message = Message(delivery.body, self, tag := next(self._tags), delivery)
        except ValueError as error:
            if not delivery.is_report:
                _log.warning("a message of %r is now a dead letter: %s", delivery.queue, error)
            self._joined().dead_letter(delivery.number, error=str(error))
            return None
        self._held[tag] = message
        if no_ack:
            self.basic_ack(tag)
        return message

    def basic_get(self, queue: str, no_ack: bool = False, **_: Any) -> Message | None:
        """Return the next message of a queue, if one waits."""
        if queue in self._private:
            return self._next_broadcast(queue)
        if not any(self._queue_of(one) == queue for one in self._arrived.copy()):
            self._joined().fetch(self._prefix + queue)
            self._joined().flush()
        for delivery in self._arrived.copy():
            if self._queue_of(delivery) == queue:
                self._arrived.remove(delivery)
                return self._open(delivery, no_ack=no_ack) or self.basic_get(queue, no_ack)
        return None

    def basic_ack(self, delivery_tag: str, multiple: bool = False) -> None:
        """Remove a message from its queue. This does not wait for the cluster."""
        self._settle(delivery_tag, "done")

    def basic_reject(self, delivery_tag: str, requeue: bool = False) -> None:
        """Return a message to its place in the queue, or make it a dead letter."""
        self._settle(delivery_tag, "retry" if requeue else "dead")

    def basic_recover(self, requeue: bool = False) -> None:
        """Return all unacknowledged messages to their queues."""
        for tag in list(self._held):
            self._settle(tag, "return")

    def _settle(self, tag: str, outcome: Disposition, error: str = "", pause: float = 0) -> None:
        message = self._held.pop(tag, None)
        consumer = self._consumer
        if message is None or (delivery := message.delivery) is None or consumer is None:
            return
        is_last = delivery.attempts + 1 >= self.deliveries_max and not delivery.is_report
        if outcome == "retry" and is_last:
            outcome = "dead"
            error = error or f"workers requeued it {delivery.attempts + 1} times"
        elif outcome == "dead":
            outcome = "reported" if message.is_failure_stored else "dead"
            error = error or "a worker rejected it"
        elif outcome == "lost" and self.worker is not None and self.worker.is_stop_requested:
            outcome = "return"
            error = ""
        self._declare_slots(is_urgent=False)
        settle = partial(consumer.settle, delivery.number, outcome, pause, error)
        if outcome in ("lost", "return"):  # these depend on no result
            settle()
        else:
            after_stores(settle, read_task_id(message.headers, message.properties))

    def close(self) -> None:
        """Send the last acknowledgements, and return all other messages to their queues.

        That counts as a loss for those that have begun, unless the worker was asked to stop.
        """
        if self._consumer is not None and (main := find_main_process()) is not None:
            main.finish_stores()
            main.finish_events()
        super().close()
        for message in list(self._held.values()):
            if message.has_begun:
                message.settle("lost", "an error has ended its worker, or restarted its consumer")
        consumer, self._consumer, self._readers = self._consumer, None, {}
        self._arrived.clear()
        self._held.clear()
        if consumer is not None:
            consumer.close()
