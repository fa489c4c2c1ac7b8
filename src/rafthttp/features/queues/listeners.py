"""`Listeners`: passes broadcasts to all who listen in one node or client, with one request."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Final

from rafthttp.features.locks.claims import read_clock
from rafthttp.features.queues.calls import Ask, Call
from rafthttp.features.queues.insisting import Insisting
from rafthttp.features.queues.operations import TOPICS_MAX, Listen
from rafthttp.features.queues.ring import Heard
from rafthttp.raft.support.supervisor import Supervisor
from rafthttp.raft.support.tasks import start_task

_GRACE_SECONDS: Final = 0.01
"""For a request that lacks a new listener. To cancel it costs a client a connection."""


@dataclass(eq=False, slots=True)
class Listener:
    """Gets the broadcasts of a topic behind a log index.

    Attributes:
        take: gets the index and the body of each; or None, for a gap that ends at the index.
        start: that index; None for the one at which it begins.
        on_end: called if the node or client stops.
        has_begun: whether it gets all that is published from now on.
        after: an index up to which it has all.
        is_placed: set once it has begun or was removed.
    """

    topic: str
    take: Callable[[int, bytes | None], object]
    start: int | None = None
    on_end: Callable[[], object] = field(default=lambda: None)
    has_begun: bool = False
    after: int = 0
    is_placed: asyncio.Event = field(default_factory=asyncio.Event)


class Listeners:
    """All methods run on the event loop of `tasks`."""

    def __init__(self, ask: Ask, tasks: Supervisor) -> None:
        self._insist = Insisting(ask, f"{tasks.owner}: no broadcast can be received")
        self._tasks = tasks
        self._by_topic: dict[str, dict[Listener, None]] = {}
        """Those that are at `_position`, or ahead of it. Their own `after` may be lower."""
        self._position = 0
        self._new: dict[Listener, None] = {}
        self._changed = asyncio.Event()
        self._task: asyncio.Task[None] | None = None
        self._has_ended = False

    def add(self, listener: Listener) -> None:
        """Let a listener begin soon."""
        if self._has_ended:
            listener.on_end()
            listener.is_placed.set()
            return
        if self._task is None:
            self._task = self._tasks.keep("listens to broadcasts", self._run)
        if not listener.has_begun:
            self._new[listener] = None
            self._changed.set()

    async def begin(self, listener: Listener, seconds: float) -> None:
        """Add a listener, and wait until it has begun, or raise a definite `TimedOutError`."""
        self.add(listener)
        try:
            async with asyncio.timeout(seconds):
                await listener.is_placed.wait()
        except TimeoutError:
            raise self._insist.too_late("the subscription has not begun", seconds) from None

    def remove(self, listener: Listener) -> None:
        """Undo `add`. Idempotent."""
        self._new.pop(listener, None)
        listener.is_placed.set()
        same = self._by_topic.get(listener.topic, {})
        same.pop(listener, None)
        if not same:
            self._by_topic.pop(listener.topic, None)

    def end(self, *, for_good: bool = True) -> None:
        """Remove all listeners, and perhaps later ones, too."""
        self._has_ended |= for_good
        for listener in [*self._new, *self._all()]:
            self.remove(listener)
            listener.on_end()

    def _all(self) -> list[Listener]:
        return [one for same in self._by_topic.values() for one in same]

    async def _run(self) -> None:
        grace = _GRACE_SECONDS
        while True:
            self._changed.clear()
            if self._new:
                began = read_clock()
                await self._begin()
                grace = min(max(_GRACE_SECONDS, 2 * (read_clock() - began)), 1.0)
            if not self._by_topic:
                await self._changed.wait()
                continue
            topics = list(self._by_topic) if len(self._by_topic) <= TOPICS_MAX else None
            call = Call[Heard](Listen(topics, self._position), Heard)
            request = start_task(self._insist.wait(call, lambda one: one.broadcasts))
            changed = start_task(self._changed.wait())
            try:
                await asyncio.wait([request, changed], return_when=asyncio.FIRST_COMPLETED)
                if not request.done():
                    await asyncio.wait([request], timeout=grace)
                if request.done():
                    self._pass_on(request.result())
            finally:
                request.cancel()
                changed.cancel()

    async def _begin(self) -> None:
        """Give the new listeners their place, and go back to the earliest."""
        new = list(self._new)
        now = (await self._insist(Call[Heard](Listen(None, None), Heard))).until
        position = self._position if self._by_topic else now
        starts = [now if one.start is None else min(one.start, now) for one in new]
        if (earliest := min(position, *starts)) < position:
            for one in self._all():
                one.after = max(one.after, position)
        self._position = earliest
        for one, start in zip(new, starts, strict=True):
            if self._new.pop(one, True) is None:
                one.start, one.after, one.has_begun = start, start, True
                self._by_topic.setdefault(one.topic, {})[one] = None
                one.is_placed.set()

    def _pass_on(self, heard: Heard) -> None:
        has_lost_state = heard.until < self._position
        if has_lost_state or heard.floor > self._position or heard.dropped:
            for one in self._all():
                missing = max(heard.floor, heard.dropped.get(one.topic, 0))
                if has_lost_state or max(one.after, self._position) < missing:
                    one.after = heard.until if has_lost_state else missing
                    one.take(one.after, None)
        for index, topic, body in heard.broadcasts:
            for one in list(self._by_topic.get(topic, ())):
                if index > one.after:
                    one.after = index
                    one.take(index, body)
        self._position = heard.until
