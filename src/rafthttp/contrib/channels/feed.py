"""`Feed`: gives the inboxes of a process all broadcasts and its own changes, in the log's order."""

from __future__ import annotations

from functools import partial

from rafthttp.contrib.channels.inboxes import Broadcast, Inboxes
from rafthttp.features.locks.claims import read_clock
from rafthttp.features.queues.audience import TopicListener
from rafthttp.features.queues.marks import Mark
from rafthttp.features.queues.subscription import ListenerLoop
from rafthttp.raft.errors import ShutdownError


class Feed:
    """Listens to the topic of a layer. Any event loop may call its methods."""

    def __init__(self, listener_loop: ListenerLoop, topic: str, inboxes: Inboxes) -> None:
        self._listener_loop = listener_loop
        self._listeners = listener_loop.listeners
        self._inboxes = inboxes
        self._listener = TopicListener(topic, self._hear)

    async def await_start(self) -> None:
        """Wait until it gets all that is published from then on, or raise `TimedOutError`."""
        if not self._listener.has_begun:
            await self._listener_loop.run(
                partial(self._listeners.begin, self._listener, self._listener_loop.timeout)
            )

    async def change_group(self, change: Broadcast) -> None:
        """Apply a change behind all messages that were sent so far, even if this is cancelled."""
        mark = Mark(self._inboxes.prepare_change(change))
        self._listener_loop.post(partial(self._listeners.add_mark, self._listener, mark))
        try:
            await self._listener_loop.run(mark.is_placed.wait)
        except ShutdownError:  # no message will arrive that the change could overtake
            mark.act()

    def close(self) -> None:
        """Stop listening soon."""
        self._listener_loop.post(partial(self._listeners.remove, self._listener))

    def _hear(self, _index: int, body: bytes | None) -> None:
        self._inboxes.hear(body, max(read_clock() - self._listener.sent_at, 0.0))
