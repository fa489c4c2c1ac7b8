"""`Subscription` and `AsyncSubscription`: the iterators that `subscribe` returns."""

from __future__ import annotations

import weakref
from collections import deque
from collections.abc import Callable, Coroutine
from functools import partial
from typing import Any, Final, Generic, NamedTuple, Self, TypeVar

from rafthttp.features.queues import calls, ring
from rafthttp.features.queues.arguments import build_value_reader, write_body
from rafthttp.features.queues.listeners import Listeners, TopicListener
from rafthttp.raft.errors import MissedBroadcastsError, ShutdownError, one_line
from rafthttp.raft.support import green_threads
from rafthttp.raft.support.waiters import Waiters

_TOPIC_PREFIX: Final = "app/"
"""Keeps the topics of an application apart from those of adapters."""

_T = TypeVar("_T")


def build_publish_call(topic: str, value: object) -> calls.QueueCall[int]:
    """Return the call for `publish` of a node or a client."""
    return calls.publish(_full(topic), write_body([value], {}))


def _full(topic: str) -> str:
    return _TOPIC_PREFIX + calls.check_name(topic, "the topic", 400)


class ListenerLoop(NamedTuple):
    """Where the listeners of a node or client run.

    Attributes:
        listeners: may be used only there.
        post: calls a function there soon, from any thread, unless that has ended.
        run: runs what a function returns there. It blocks, or returns what to await.
        timeout: seconds for the beginning of a subscription.
    """

    listeners: Listeners
    post: Callable[[Callable[[], object]], object]
    run: Callable[[Callable[[], Coroutine[Any, Any, Any]]], Any]
    timeout: float


class _Inbox:
    """What has arrived for one subscriber. If that is too slow, the oldest become a gap."""

    def __init__(self) -> None:
        self.changed = Waiters()
        self.has_ended = False
        self._items: deque[tuple[int, bytes | None]] = deque()
        self._size_bytes = 0
        self._mutex = green_threads.thread_lock()

    def put(self, index: int, body: bytes | None) -> None:
        with self._mutex:
            items, missed = self._items, None
            items.append((index, body))
            self._size_bytes += len(body or b"")
            while len(items) > ring.BROADCASTS_MAX or self._size_bytes > ring.SIZE_BYTES_MAX:
                missed, body = items.popleft()
                self._size_bytes -= len(body or b"")
            if missed is not None:
                items.appendleft((missed, None))
        self.changed.wake()

    def take(self) -> tuple[int, bytes | None] | None:
        with self._mutex:
            if not self._items:
                return None
            item = self._items.popleft()
            self._size_bytes -= len(item[1] or b"")
            return item

    def end(self) -> None:
        self.has_ended = True
        self.changed.wake()

    async def wait(self) -> None:
        await self.changed.until(lambda: bool(self._items) or self.has_ended)


class _Base(Generic[_T]):
    def __init__(
        self,
        find_listener_loop: Callable[[], ListenerLoop],
        topic: str,
        kind: Any,
        after: int | None,
    ) -> None:
        self._find_listener_loop, self._topic = find_listener_loop, topic
        self._read = build_value_reader(kind)
        self._inbox = _Inbox()
        self._index: int | None = None
        start = None if after is None else calls.check_number(after, "after")
        self._listener = TopicListener(_full(topic), self._inbox.put, start, self._inbox.end)
        self._listener_loop: ListenerLoop | None = None

    @property
    def index(self) -> int | None:
        """The log index of the last broadcast or gap that was returned, or of the beginning.

        Pass it as `after` to go on from there, also on another host.
        """
        return self._listener.start if self._index is None else self._index

    def close(self) -> None:
        """End the subscription. One that nothing refers to ends by itself."""
        self._inbox.end()
        if self._listener_loop is not None:
            self._remove()

    def _open(self) -> ListenerLoop:
        if self._listener_loop is None:
            self._listener_loop = listener_loop = self._find_listener_loop()
            remove = partial(listener_loop.listeners.remove, self._listener)
            self._remove = weakref.finalize(self, listener_loop.post, remove)
            self._remove.atexit = False
        return self._listener_loop

    async def _begin(self) -> None:
        if not (self._listener.has_begun or self._inbox.has_ended):
            listener_loop = self._open()
            await listener_loop.listeners.begin(self._listener, listener_loop.timeout)

    def _value(self, index: int, body: bytes | None) -> _T:
        self._index = index
        if body is None:
            raise MissedBroadcastsError(
                f"broadcasts of {one_line(self._topic)} may be missing up to log index {index}: the"
                " subscriber was too slow or was cut off, or its member was restarted. Read the"
                " present state, and iterate on"
            )
        try:
            value: _T = self._read(body)
        except TypeError as error:
            raise TypeError(
                f"a broadcast of {one_line(self._topic)} was skipped: {error}. Pass its type to"
                " subscribe, and iterate on"
            ) from error
        return value


class AsyncSubscription(_Base[_T]):
    """The broadcasts of one topic; see `Node.subscribe`."""

    async def __aenter__(self) -> Self:
        try:
            await self._open().run(self._begin)
        except BaseException:
            self.close()
            raise
        return self

    async def __aexit__(self, *_: object) -> None:
        self.close()

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> _T:
        if not self._listener.has_begun:
            await self._open().run(self._begin)
        while not self._inbox.has_ended:
            if (item := self._inbox.take()) is not None:
                return self._value(*item)
            await self._inbox.wait()
        raise StopAsyncIteration


class Subscription(_Base[_T]):
    """The broadcasts of one topic, for code that blocks; see `Node.subscribe`."""

    def __enter__(self) -> Self:
        try:
            self._open().run(self._begin)
        except BaseException:
            self.close()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> _T:
        if not self._listener.has_begun:
            self._open().run(self._begin)
        while not self._inbox.has_ended:
            if (item := self._inbox.take()) is not None:
                return self._value(*item)
            try:
                self._open().run(self._inbox.wait)
            except ShutdownError:
                break
        raise StopIteration
