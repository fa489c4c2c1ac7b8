"""`Readers`: receives from channels with plain names, which are queues, at most once."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from time import monotonic

from rafthttp.client.client import AsyncClient
from rafthttp.contrib.channels.inboxes import log, wake_from_thread
from rafthttp.features.queues.client import ClientConsumer
from rafthttp.features.queues.consumer import Delivery
from rafthttp.raft.errors import TimedOutError
from rafthttp.raft.support.green_threads import thread_lock


class _Reader:
    """A consumer for one `receive` at a time. Between two, it wants no message.

    Attributes:
        taken: a message that it has removed from its queue, and not yet returned.
        taken_at: when it did so.
    """

    def __init__(self, client: AsyncClient) -> None:
        self.client, self.consumer = client, ClientConsumer(client, self._offer)
        self.taken: Delivery | None = None
        self.taken_at = 0.0
        self._mutex = thread_lock()
        self._waiting: dict[str, asyncio.Future[None]] = {}
        self._offered: list[Delivery] = []

    async def receive(self, queue: str) -> bytes:
        """Return a message once the log has its removal, so that no other reader can get it."""
        while True:
            if self.taken is None:
                self.taken, self.taken_at = await self._take(queue), monotonic()
            with suppress(TimedOutError):  # the consumer logs an outage, and keeps trying
                await self.consumer.aflush()
                taken, self.taken = self.taken, None
                if not taken.is_lost:
                    return taken.body
                text = "This process was cut off while it read %r. One message may be lost"
                log.warning(text, queue)

    async def _take(self, queue: str) -> Delivery:
        self._waiting[queue] = woken = asyncio.get_running_loop().create_future()
        self.consumer.want([queue], 1)
        try:
            await woken
            delivery = self._offered.pop()
        finally:
            self.consumer.want((), 0)
            with self._mutex:
                self._waiting.clear()
                if self._offered:
                    self.consumer.settle(self._offered.pop().number, "return")
        self.consumer.settle(delivery.number, "done")
        return delivery

    def _offer(self, delivery: Delivery) -> None:
        with self._mutex:
            if (woken := self._waiting.pop(delivery.queue, None)) is None:
                self.consumer.settle(delivery.number, "return")
            else:
                self._offered.append(delivery)
                wake_from_thread([woken])


class Readers:
    """Has as many consumers as calls of `receive` have waited at once, for any number of names."""

    def __init__(self, expiry: float) -> None:
        self._expiry = expiry
        self._mutex = thread_lock()
        self._idle: list[_Reader] = []

    async def receive(self, client: AsyncClient, queue: str) -> bytes:
        """Wait for a message. If this is cancelled behind its removal, the next call gets it."""
        reader = self._borrow(client, queue) or _Reader(client)
        try:
            return await reader.receive(queue)
        finally:
            with self._mutex:
                self._idle.append(reader)

    def _borrow(self, client: AsyncClient, queue: str) -> _Reader | None:
        with self._mutex:
            best = None
            for reader in self._idle:
                if reader.taken and reader.taken_at + self._expiry <= monotonic():
                    text = "A message of %r has expired after a cancelled `receive`"
                    log.warning(text, reader.taken.queue)
                    reader.taken = None
                if reader.taken and reader.taken.queue == queue:
                    best = reader
                    break
                if reader.taken is None and reader.client is client:
                    best = reader
            if best is not None:
                self._idle.remove(best)
            return best

    async def close(self) -> None:
        """End the consumers for which no `receive` waits."""
        with self._mutex:
            idle, self._idle = self._idle, []
        await asyncio.gather(*(reader.consumer.aclose() for reader in idle))
