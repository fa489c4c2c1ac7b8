"""`Listeners`: passes broadcasts to all who listen in one node or client.

The live listeners share one request, which nothing interrupts. A new listener joins them in steps:

1. A linearizable read finds the present index.
2. If the listener resumes at an earlier one, it catches up, with requests for its own topic.
3. It joins the next live request. If the current one keeps waiting, a second serves it meanwhile.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Iterator
from typing import Final

from msgspec.structs import replace

from rafthttp.features.locks.claims import read_clock
from rafthttp.features.queues.audience import Audience, TopicListener
from rafthttp.features.queues.calls import Ask, QueueCall
from rafthttp.features.queues.marks import Mark, Marks
from rafthttp.features.queues.operations import TOPICS_MAX, Listen
from rafthttp.features.queues.retrier import Retrier
from rafthttp.features.queues.ring import AT_ONCE, Heard
from rafthttp.raft.support.supervisor import Supervisor
from rafthttp.raft.support.tasks import start_task

__all__ = ["Listeners", "TopicListener"]

_GRACE_SECONDS: Final = 0.01
"""For a request that lacks a new listener. To cancel one costs a client a connection."""
_DELIVERIES_MAX: Final = 200
"""After so many deliveries to resuming listeners, the live ones get a turn."""


class Listeners:
    """All methods run on the event loop of `tasks`."""

    def __init__(self, ask: Ask, tasks: Supervisor) -> None:
        self._ask = ask
        self._insist = Retrier(self._ask_timed, f"{tasks.owner}: no broadcast can be received")
        self._tasks = tasks
        self._listeners: dict[TopicListener, None] = {}
        self._new: dict[TopicListener, None] = {}
        self._marked: dict[TopicListener, Marks] = {}
        self._needs_index = asyncio.Event()
        self._behind = Audience()
        self._has_behind = asyncio.Event()
        self._resuming: list[Audience] = []
        self._ready = Audience()
        """Those that have caught up, and that no request serves yet."""
        self._has_ready = asyncio.Event()
        self._newcomers = Audience()
        self._live = Audience()
        self._latest = 0
        """The index of the latest broadcast that this process knows of."""
        self._clock_offset = -math.inf
        """How many seconds the log's clock is ahead of `read_clock`."""
        self._grace = _GRACE_SECONDS
        self._task: asyncio.Task[None] | None = None
        self._has_ended = False

    def add(self, listener: TopicListener) -> None:
        """Let a listener begin soon."""
        if self._has_ended:
            listener.on_end()
            listener.is_placed.set()
            return
        if self._task is None:
            self._task = self._tasks.keep("listens to broadcasts", self._run)
        if not listener.has_begun:
            self._listeners[listener] = None
            self._new[listener] = None
            self._needs_index.set()

    async def begin(self, listener: TopicListener, seconds: float) -> None:
        """Add a listener, and wait until it has begun, or raise a definite `TimedOutError`."""
        self.add(listener)
        try:
            async with asyncio.timeout(seconds):
                await listener.is_placed.wait()
        except TimeoutError:
            raise self._insist.too_late("the subscription has not begun", seconds) from None

    def add_mark(self, listener: TopicListener, mark: Mark) -> None:
        """Let a mark act among the broadcasts of a listener. Concurrent marks share one read."""
        if listener.marks is None:
            listener.marks = Marks()
        listener.marks.add(mark)
        if listener in self._listeners:
            self._marked[listener] = listener.marks
            self._needs_index.set()
        else:
            listener.marks.run_due(math.inf)

    def remove(self, listener: TopicListener) -> None:
        """Undo `add`. Idempotent."""
        self._listeners.pop(listener, None)
        self._new.pop(listener, None)
        listener.leave_audience()
        listener.is_placed.set()
        if (marks := self._marked.pop(listener, None)) is not None:
            marks.run_due(math.inf)

    def end(self, *, for_good: bool = True) -> None:
        """Remove all listeners, and perhaps later ones, too."""
        self._has_ended |= for_good
        for listener in list(self._listeners):
            self.remove(listener)
            listener.on_end()

    async def _run(self) -> None:
        steps = (self._place_new, self._serve_resuming, self._serve_live)
        await _wait_for_first(*(start_task(step()) for step in steps))

    async def _place_new(self) -> None:
        """Give the new listeners and marks their index."""
        while True:
            self._needs_index.clear()
            new = list(self._new)
            unread = {marks: list(marks.unread) for marks in self._marked.values() if marks.unread}
            if not (new or unread):
                await self._needs_index.wait()
                continue
            began = read_clock()
            self._latest = (await self._insist(QueueCall[Heard](Listen(None, None), Heard))).until
            self._grace = min(max(_GRACE_SECONDS, 2 * (read_clock() - began)), 1.0)
            self._begin([listener for listener in new if listener in self._new], self._latest)
            for marks, asked in unread.items():
                marks.place(asked, self._latest)
            self._run_marks()

    def _begin(self, listeners: list[TopicListener], now: int) -> None:
        for listener in listeners:
            del self._new[listener]
            listener.start = now if listener.start is None else min(listener.start, now)
            listener.after = listener.start
            listener.has_begun = True
            listener.is_placed.set()
        self._make_ready([listener for listener in listeners if listener.after == now])
        if behind := [listener for listener in listeners if listener.after < now]:
            self._behind.admit(behind)
            self._has_behind.set()

    def _make_ready(self, listeners: list[TopicListener]) -> None:
        if listeners:
            self._ready.admit(listeners)
            self._has_ready.set()

    def _admit_ready(self, audience: Audience) -> None:
        self._has_ready.clear()
        audience.admit(self._ready.list_listeners())

    async def _serve_resuming(self) -> None:
        """Give each audience one answer in turn, so that none waits until another has caught up."""
        while True:
            self._has_behind.clear()
            while some := list(self._behind.by_topic.values())[: TOPICS_MAX - 1]:
                self._resuming.append(Audience())
                self._resuming[-1].admit([listener for same in some for listener in same])
            self._resuming = [audience for audience in self._resuming if audience.by_topic]
            if not self._resuming:
                await self._has_behind.wait()
            for audience in self._resuming:
                goal = self._latest
                listen = Listen([*audience.by_topic, AT_ONCE], audience.position)
                heard = await self._insist(QueueCall[Heard](listen, Heard))
                crowd = max(map(len, audience.by_topic.values()), default=1)
                for part in _split_answer(heard, max(_DELIVERIES_MAX // crowd, 1)):
                    self._pass_on(audience, part)
                    await asyncio.sleep(0)
                if heard.until >= goal or not heard.broadcasts:
                    self._make_ready(audience.list_listeners())

    async def _serve_live(self) -> None:
        while True:
            self._admit_ready(self._live)
            self._live.admit(self._newcomers.list_listeners())
            if self._live.by_topic:
                request = start_task(self._listen(self._live))
                await _wait_for_first(request, start_task(self._serve_newcomers()))
            else:
                await self._has_ready.wait()

    async def _serve_newcomers(self) -> None:
        while True:
            if self._newcomers.by_topic:
                request = start_task(self._listen(self._newcomers))
                await _wait_for_first(request, start_task(self._wait_for_ready()))
            else:
                await self._wait_for_ready()
            self._admit_ready(self._newcomers)

    async def _wait_for_ready(self) -> None:
        await self._has_ready.wait()
        await asyncio.sleep(self._grace)

    async def _listen(self, audience: Audience) -> None:
        topics = list(audience.by_topic) if len(audience.by_topic) <= TOPICS_MAX else None
        call = QueueCall[Heard](Listen(topics, audience.position), Heard)
        self._pass_on(audience, await self._insist.wait(call, lambda heard: heard.broadcasts))

    async def _ask_timed(self, call: QueueCall[Heard]) -> Heard:
        """Ask, and correct the offset of the clocks only as far as the answer proves it wrong.

        So an answer that has waited for a paused process does not pass for a fresh one.
        """
        asked_at = read_clock()
        heard: Heard = await self._ask(call)
        if heard.now_ns is not None:
            least = heard.now_ns / 1e9 - read_clock()
            most = heard.now_ns / 1e9 - asked_at
            self._clock_offset = min(max(self._clock_offset, least), most)
        return heard

    def _pass_on(self, audience: Audience, heard: Heard) -> None:
        if heard.now_ns is None:
            times = [read_clock()] * len(heard.broadcasts)
        else:
            times = [time_ns / 1e9 - self._clock_offset for time_ns in heard.times_ns]
        self._latest = max(self._latest, heard.until)
        audience.pass_on(heard, times)
        self._run_marks()

    def _run_marks(self) -> None:
        for listener, marks in self._marked.items():
            marks.run_due(listener.position)


def _split_answer(heard: Heard, count: int) -> Iterator[Heard]:
    """Yield answers with about so many broadcasts each. Those of one entry stay together."""
    broadcasts = heard.broadcasts
    indexes = [index for index, _, _ in broadcasts]
    start = 0
    for end in range(1, len(indexes)):
        if end - start >= count and indexes[end] != indexes[end - 1]:
            times_ns = heard.times_ns[start:end]
            yield replace(
                heard, until=indexes[end - 1], broadcasts=broadcasts[start:end], times_ns=times_ns
            )
            start = end
    yield replace(heard, broadcasts=broadcasts[start:], times_ns=heard.times_ns[start:])


async def _wait_for_first(*tasks: asyncio.Task[None]) -> None:
    """Wait until one task ends, cancel the others, and raise the error of any."""
    try:
        await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        for task in tasks:
            if task.done():
                task.result()
    except asyncio.CancelledError:
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)  # none may outlast the node
        raise
    finally:
        for task in tasks:
            task.cancel()
