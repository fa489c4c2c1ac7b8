"""`Inboxes`: the channels from `new_channel` of one process, with their messages and groups."""

from __future__ import annotations

import asyncio
import logging
import math
import secrets
from collections import deque
from collections.abc import Callable, Generator, Iterable
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from dataclasses import dataclass, field
from functools import partial
from time import monotonic
from typing import Final, Literal, NamedTuple

import msgspec

from rafthttp.client.connection import wake
from rafthttp.raft.support.bounded_log import BoundedLog
from rafthttp.raft.support.green_threads import thread_lock

log: Final = BoundedLog(logging.getLogger("rafthttp.contrib.channels"))

BURST_SECONDS: Final = 0.5
"""For so long, a reader that has kept up may exceed its capacity. After a failover, the messages of
several seconds arrive at once."""
_SWEEP_SECONDS_MAX: Final = 10.0

own_channel: Final = ContextVar("own_channel", default="")
"""The channel of the running consumer. Channels makes it in the task that runs the handlers."""


class Broadcast(msgspec.Struct, array_like=True):
    """An entry of the topic. Its process knows it by `receipt`, its consumer by `sender`.

    A member reads the first three fields, to tell the groups apart in its ring.
    """

    kind: Literal["send", "group_send", "group_add", "group_discard", "flush"]
    group: str = ""
    channel: str = ""
    body: bytes = b""
    receipt: bytes = b""
    sender: str = ""


_decode: Final = msgspec.msgpack.Decoder(Broadcast).decode


class _Message(NamedTuple):
    deadline: float
    group: str
    body: bytes


class _Receipt(NamedTuple):
    began_at: float
    heard: asyncio.Future[None]


@dataclass(slots=True)
class _Inbox:
    """The unread messages of a channel. `burst` of them do not count."""

    capacity: int
    messages: deque[_Message] = field(default_factory=deque)
    counts: dict[str, int] = field(default_factory=dict)
    """How many of the messages each group has. Those of `send` count as one group."""
    readers: list[asyncio.Future[None]] = field(default_factory=list)
    read_at: float = -math.inf
    abandoned_at: float = math.inf
    """When it leaves its groups, unless it is read before."""
    burst_until: float = -math.inf
    burst: int = 0

    def add(self, message: _Message, now: float, *, is_excused: bool) -> bool:
        """Add a message, and return whether all fit. If not, the busiest group loses its newest."""
        if not self.messages:
            self.read_at = now if self.readers else self.read_at
            self.burst, self.burst_until = 0, self.read_at + BURST_SECONDS
        self.burst += is_excused or now < self.burst_until
        fits = len(self.messages) < self.capacity + self.burst
        if fits or self._make_room(message.group):
            self.messages.append(message)
            self.counts[message.group] = self.counts.get(message.group, 0) + 1
        return fits

    def _make_room(self, group: str) -> bool:
        busiest = max(self.counts, key=self.counts.__getitem__)
        if self.counts[busiest] <= self.counts.get(group, 0) + 1:
            return False
        position = -1
        while self.messages[position].group != busiest:
            position -= 1
        del self.messages[position]
        self.counts[busiest] -= 1
        return True

    def pop_oldest(self) -> bytes:
        """Remove the first message, and return its body."""
        message = self.messages.popleft()
        self.counts[message.group] -= 1
        if not self.counts[message.group]:
            del self.counts[message.group]
        return message.body

    def expire(self, now: float) -> int:
        """Remove the expired messages, and return their number."""
        before = len(self.messages)
        while self.messages and self.messages[0].deadline <= now:
            self.pop_oldest()
        return before - len(self.messages)


class Inboxes:
    """The client's thread calls `hear`, and any event loop the other methods.

    Attributes:
        receipts: the broadcasts of this process that it has not heard yet.
    """

    def __init__(self, expiry: float, group_expiry: float, capacity: Callable[[str], int]) -> None:
        self._expiry, self._group_expiry, self._capacity = expiry, group_expiry, capacity
        self._mark = f".{secrets.token_hex(8)}!"
        self._mutex = thread_lock()
        self._inboxes: dict[str, _Inbox] = {}
        self._groups: dict[str, dict[str, float]] = {}
        """The channels of each group, with the end of their membership."""
        self._swept_at = monotonic()
        self._excused_until: dict[str, float] = {}
        """By channel: until when the messages of others do not count against its capacity."""
        self.receipts: dict[bytes, _Receipt] = {}

    def expect_receipt(self, receipt: bytes) -> asyncio.Future[None]:
        """Add to `receipts`, and return a future that is done once the broadcast was heard."""
        heard = asyncio.get_running_loop().create_future()
        self.receipts[receipt] = _Receipt(monotonic(), heard)
        return heard

    def new_name(self, prefix: str) -> str:
        """Return a name with a non-local part of its own, and so with its own capacity."""
        token = secrets.token_hex(8)
        return f"{prefix.removesuffix('.')}.{token}{self._mark}{token}"

    def has(self, channel: str) -> bool:
        """Return whether a channel belongs to this process."""
        return self._mark in channel

    def is_full(self, channel: str) -> bool:
        """Return whether a channel of this process has reached its capacity."""
        with self._mutex:
            inbox, now = self._inboxes.get(_non_local(channel)), monotonic()
            if inbox is None or len(inbox.messages) < inbox.capacity:
                return False
            self._expire(channel, inbox, now)
            return len(inbox.messages) >= inbox.capacity

    @contextmanager
    def sending(self) -> Generator[None]:
        """Let others' messages exceed the running consumer's capacity, now and briefly after.

        A consumer does not read while it sends. So one whose member restarts would lose what the
        other hosts send meanwhile. `expiry` still limits its backlog.
        """
        self._excuse(channel := own_channel.get(), math.inf)
        try:
            yield
        finally:
            self._excuse(channel, BURST_SECONDS)

    def _excuse(self, channel: str, seconds: float) -> None:
        if self.has(channel):
            with self._mutex:
                self._excused_until[channel] = monotonic() + seconds

    async def receive(self, channel: str) -> bytes:
        """Wait for a message. No `await` follows its removal, so a cancellation loses none."""
        while True:
            with self._mutex:
                inbox, now = self._inbox(channel), monotonic()
                inbox.read_at, inbox.abandoned_at = now, math.inf
                self._expire(channel, inbox, now)
                if inbox.messages:
                    return inbox.pop_oldest()
                inbox.readers.append(woken := asyncio.get_running_loop().create_future())
            try:
                await woken
            finally:
                with self._mutex:
                    inbox.readers.remove(woken)
                    if not (inbox.readers or inbox.messages):
                        del self._inboxes[_non_local(channel)]

    def hear(self, encoded: bytes | None, age: float) -> None:
        """Take a broadcast that was sent `age` seconds ago, or the notice of a gap."""
        if encoded is None:
            log.warning(
                "The channel layer of this process has missed messages, perhaps only of busy groups"
                " that it has no socket in. The members no longer have them. It was cut off or too"
                " slow, or a member has restarted"
            )
            return
        try:
            broadcast = _decode(encoded)
        except msgspec.DecodeError as error:
            log.warning("The channel layer drops a message that it cannot read: %r", str(error))
        else:
            self.apply(broadcast, monotonic() - age)

    def prepare_change(self, change: Broadcast) -> Callable[[], None]:
        """Return a function that applies a change of a group, as one that was sent now."""
        return partial(self.apply, change, monotonic())

    def apply(self, broadcast: Broadcast, sent_at: float) -> None:
        """Do what a broadcast means for this process."""
        if (receipt := self.receipts.get(broadcast.receipt)) is not None:
            sent_at = max(sent_at, receipt.began_at)
        kind, group, channel = broadcast.kind, broadcast.group, broadcast.channel
        woken: list[asyncio.Future[None]] = []
        with self._mutex:
            now = monotonic()
            if now >= self._swept_at + min(self._expiry, _SWEEP_SECONDS_MAX):
                self._sweep(now, sent_at)
            if kind == "group_send":
                woken = self._deliver(self._members(group, sent_at), broadcast, now, sent_at)
            elif kind == "send" and self.has(channel):
                woken = self._deliver([channel], broadcast, now, sent_at)
            elif kind == "group_add" and self.has(channel):
                self._groups.setdefault(group, {})[channel] = sent_at + self._group_expiry
            elif kind == "group_discard":
                self._discard(group, channel)
            elif kind == "flush":
                self._groups.clear()
                for inbox in self._inboxes.values():
                    inbox.messages.clear()
                    inbox.counts.clear()
        if receipt is not None:
            woken.append(receipt.heard)
        wake_from_thread(woken)

    def _inbox(self, channel: str) -> _Inbox:
        if (inbox := self._inboxes.get(name := _non_local(channel))) is None:
            inbox = self._inboxes[name] = _Inbox(self._capacity(channel))
        return inbox

    def _deliver(
        self, channels: list[str], broadcast: Broadcast, now: float, sent_at: float
    ) -> list[asyncio.Future[None]]:
        woken: list[asyncio.Future[None]] = []
        message = _Message(sent_at + self._expiry, broadcast.group, broadcast.body)
        if channels and message.deadline <= now:
            text = "A message for %r is dropped, because it has arrived after %.1f s (`expiry`)"
            log.warning(text, broadcast.group or broadcast.channel, now - sent_at)
            return woken
        for channel in channels:
            inbox = self._inbox(channel)
            if not inbox.messages:
                woken += inbox.readers
            until = self._excused_until.get(channel, now)
            is_excused = now < until and channel != broadcast.sender
            if not inbox.add(message, now, is_excused=is_excused):
                warn_of_full(channel)
        return woken

    def _expire(self, channel: str, inbox: _Inbox, now: float) -> None:
        if count := inbox.expire(now):
            text = "The channel %r has lost %d messages, which were unread for %g s (`expiry`)"
            log.warning(text, channel, count, self._expiry)

    def _members(self, group: str, now: float) -> list[str]:
        """Return the channels of a group, after removing those whose time is over."""
        for channel in [one for one, end in self._groups.get(group, {}).items() if end <= now]:
            text = "The channel %r leaves the group %r, %g s after `group_add` (`group_expiry`)"
            log.warning(text, channel, group, self._group_expiry)
            self._discard(group, channel)
        return list(self._groups.get(group, ()))

    def _discard(self, group: str, channel: str) -> None:
        channels = self._groups.get(group, {})
        channels.pop(channel, None)
        if not channels:
            self._groups.pop(group, None)

    def _sweep(self, now: float, sent_at: float) -> None:
        """Forget what closed sockets have left. Their last messages are not worth a warning.

        Memberships end by `sent_at`, because messages from then on may still be on their way.
        """
        self._swept_at, abandoned = now, set()
        self._excused_until = {one: end for one, end in self._excused_until.items() if now < end}
        for name, inbox in list(self._inboxes.items()):
            if inbox.readers or now < inbox.read_at + self._expiry:
                continue
            if inbox.messages and inbox.messages[0].deadline <= now:
                inbox.abandoned_at = min(inbox.abandoned_at, now + self._expiry)
            if inbox.abandoned_at <= now:
                abandoned.add(name)
                inbox.expire(now)
            if not inbox.messages:
                del self._inboxes[name]
        for group in list(self._groups):
            for channel in self._members(group, sent_at):
                if abandoned and _non_local(channel) in abandoned:
                    log.warning(
                        "The channel %r leaves the group %r, because it has not read its messages"
                        " for %g s. Its consumer is stuck, or has ended without `group_discard`",
                        *(channel, group, 2 * self._expiry),
                    )
                    self._discard(group, channel)


def warn_of_full(channel: str) -> None:
    """Log that a message was dropped."""
    log.warning(
        "The channel %r is full, so a message for it is dropped. Its consumer is too slow or has"
        " ended. For bursts, raise `capacity`",
        channel,
    )


def wake_from_thread(futures: Iterable[asyncio.Future[None]]) -> None:
    """End the waits for futures, with one call for each event loop."""
    by_loop: dict[asyncio.AbstractEventLoop, list[asyncio.Future[None]]] = {}
    for future in futures:
        by_loop.setdefault(future.get_loop(), []).append(future)
    for loop, own in by_loop.items():
        with suppress(RuntimeError):  # the loop has ended
            loop.call_soon_threadsafe(_wake_all, own)


def _wake_all(futures: list[asyncio.Future[None]]) -> None:
    for future in futures:
        wake(future)


def _non_local(channel: str) -> str:
    return channel[: channel.index("!") + 1]
