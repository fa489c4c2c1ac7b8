"""`Readers`: receives from channels with plain names, which are queues, at most once.

A removal takes two log entries, and a `send` only one. So a reader that keeps coming back at once,
as `runworker` does, removes several waiting messages together. If it stops, it puts the rest back.
"""

from __future__ import annotations

import asyncio
from collections import deque
from contextlib import suppress
from threading import Timer
from time import monotonic
from typing import Final

from rafthttp.client.client import AsyncClient
from rafthttp.client.features.queues import ClientConsumer
from rafthttp.contrib.channels.inboxes import log, wake_from_thread
from rafthttp.features.queues import calls
from rafthttp.features.queues.consumer import Delivery
from rafthttp.raft.errors import RaftError, TimedOutError
from rafthttp.raft.support.green_threads import thread_lock
from rafthttp.raft.support.waiters import Waiters

BATCH_MAX: Final = 16
"""Messages in one removal. A reader first takes as many singly, so it does not put back what
another reader has put back, which would change the order."""
_PROMPT_SECONDS: Final = 0.05
"""A reader that stays away longer between two messages takes them singly again."""
_KEEP_SECONDS: Final = 1.0
"""Then the rest of a batch is put back. A prompt reader has read it by then."""
_PUT_BACK_SECONDS: Final = 10.0
"""How long a `receive` waits for that. The event loop of a `close` may have stopped."""


class _Reader:
    """A consumer for one `receive` at a time. Between two, it wants no message.

    Attributes:
        queue: that of its latest `receive`.
        taken: the messages that it has removed from that queue, and not yet returned.
        taken_at: when it did so.
        reads_ahead: whether they are a batch, whose rest must be put back.
        timer: puts that rest back.
        streak: how many messages it has returned to a caller that came back promptly.
    """

    def __init__(self, client: AsyncClient) -> None:
        self.client, self.consumer = client, ClientConsumer(client, self._offer)
        self.queue = ""
        self.taken: deque[Delivery] = deque()
        self.taken_at = 0.0
        self.reads_ahead = False
        self.timer: Timer | None = None
        self.streak = 0
        self._is_confirmed = False
        self._has_cancelled_batch = False
        self._left_at = 0.0
        self._loop: asyncio.AbstractEventLoop | None = None
        self._mutex = thread_lock()
        self._waiting: dict[str, asyncio.Future[None]] = {}
        self._offered: list[Delivery] = []

    async def receive(self, queue: str) -> bytes:
        """Return a message once the log has its removal, so that no other reader can get it."""
        loop = asyncio.get_running_loop()
        is_prompt = monotonic() < self._left_at + _PROMPT_SECONDS
        if not (is_prompt and queue == self.queue and loop is self._loop):
            self.streak = 0
        self.queue = queue
        self._loop = loop
        try:
            while not (self.taken and self._is_confirmed):
                if not self.taken:
                    self.reads_ahead = self.streak >= BATCH_MAX
                    await self._take(BATCH_MAX if self.reads_ahead else 1)
                with suppress(TimedOutError):  # the consumer logs an outage, and keeps trying
                    await self._confirm_removal()
        finally:
            self._left_at = monotonic()
        self.streak += 1
        return self.taken.popleft().body

    def cancel_timer(self) -> None:
        """End the wait of `timer`, if there is one."""
        if self.timer is not None:
            self.timer.cancel()
            self.timer = None

    async def put_back(self, expiry: float) -> None:
        """Put the taken messages in front of their queue."""
        self.streak = 0
        self.reads_ahead = False
        try:
            await self._confirm_removal()
            while self.taken:
                body = self.taken.popleft().body
                left = self.taken_at + expiry - monotonic()
                put = calls.put(self.queue, body, priority=1, expires=left, is_sequel=True)
                await self.client.internals.ask(put)
        except RaftError as error:
            log.warning("Messages of %r that were read ahead may be lost: %s", self.queue, error)

    async def _confirm_removal(self) -> None:
        if self._is_confirmed:
            return
        await self.consumer.aflush()
        self._is_confirmed = True
        removed = deque(delivery for delivery in self.taken if not delivery.is_lost)
        if lost := len(self.taken) - len(removed):
            text = "This process was cut off while it read %r. Up to %d messages may be lost"
            log.warning(text, self.queue, lost)
        self.taken = removed

    async def _take(self, count: int) -> None:
        while self._has_cancelled_batch:  # its rest must not overtake what was returned
            with suppress(TimedOutError):
                await self.consumer.aflush()
                self._has_cancelled_batch = False
        self._waiting[self.queue] = woken = asyncio.get_running_loop().create_future()
        self.consumer.set_prefetch([self.queue], count)
        try:
            await woken
        except BaseException:
            self._has_cancelled_batch = count > 1
            self.streak = 0
            for delivery in self._end_offers():
                self.consumer.requeue(delivery.number)
            raise
        self.taken = deque(self._end_offers())
        self.taken_at = monotonic()
        self._is_confirmed = False
        for delivery in self.taken:
            self.consumer.ack(delivery.number)

    def _end_offers(self) -> list[Delivery]:
        self.consumer.set_prefetch((), 0)
        with self._mutex:
            self._waiting.clear()
            offered = self._offered
            self._offered = []
        return offered

    def _offer(self, delivery: Delivery) -> None:
        with self._mutex:
            if (woken := self._waiting.get(delivery.queue)) is None:
                self.consumer.requeue(delivery.number)
                return
            if not self._offered:  # the caller wakes once the rest of this answer is offered
                asyncio.get_running_loop().call_soon(wake_from_thread, [woken])
            self._offered.append(delivery)


class Readers:
    """Has as many consumers as calls of `receive` have waited at once, for any number of names."""

    def __init__(self, expiry: float) -> None:
        self._expiry = expiry
        self._mutex = thread_lock()
        self._idle: list[_Reader] = []
        self._returning: list[str] = []
        """The queues to which messages are being put back."""
        self._returned = Waiters()

    async def receive(self, client: AsyncClient, queue: str) -> bytes:
        """Wait for a message. If this is cancelled behind its removal, the next call gets it."""
        reader = self._borrow(client, queue) or _Reader(client)
        try:
            if queue in self._returning:
                await self._wait_for_returns()
            return await reader.receive(queue)
        finally:
            self._release(reader)

    def _borrow(self, client: AsyncClient, queue: str) -> _Reader | None:
        with self._mutex:
            best = None
            for reader in self._idle:
                if reader.taken and reader.taken_at + self._expiry <= monotonic():
                    text = "%d messages of %r have expired before the next `receive`"
                    log.warning(text, len(reader.taken), reader.queue)
                    reader.taken.clear()
                if reader.taken and reader.queue == queue:
                    best = reader
                    break
                is_free = not reader.taken and reader.client is client
                if is_free and (best is None or best.queue != queue or reader.queue == queue):
                    best = reader
            if best is not None:
                self._idle.remove(best)
            return best

    def _release(self, reader: _Reader) -> None:
        with self._mutex:
            self._idle.append(reader)
            if not reader.taken:
                reader.cancel_timer()
            if not (reader.taken and reader.reads_ahead and reader.timer is None):
                return
            timer = Timer(_KEEP_SECONDS, lambda: asyncio.run(self._put_back(reader)))
            reader.timer = timer
        # The caller's event loop may never run again. A process waits for this thread before it
        # exits, even a child of `multiprocessing`, which may skip `atexit`.
        timer.daemon = False
        timer.name = "rafthttp-unread"
        timer.start()

    async def _put_back(self, reader: _Reader) -> None:
        with self._mutex:
            reader.cancel_timer()
            if reader not in self._idle:
                return
            self._idle.remove(reader)
            queue = reader.queue
            self._returning.append(queue)
        try:
            await reader.put_back(self._expiry)
        finally:
            self._release(reader)
            self._returning.remove(queue)
            self._returned.wake()

    async def _wait_for_returns(self) -> None:
        with suppress(TimeoutError):
            async with asyncio.timeout(_PUT_BACK_SECONDS):
                await self._returned.until(lambda: not self._returning)

    async def close(self) -> None:
        """End the consumers for which no `receive` waits, and put back what they have taken."""
        await asyncio.gather(*(self._put_back(reader) for reader in self._idle[:] if reader.taken))
        await self._wait_for_returns()
        with self._mutex:
            idle, self._idle = self._idle, []
        await asyncio.gather(*(reader.consumer.aclose() for reader in idle))
