"""`Watch`: waits for results without polling.

The entry that stores a result also broadcasts it (`operations.Announce`). The listeners of a client
share one request, so a thousand waiting greenlets need one connection.
"""

from __future__ import annotations

import _thread
from collections import deque
from collections.abc import Callable, Iterable
from functools import partial

from rafthttp.client.features.queues import ClientListener
from rafthttp.contrib.celery.chords import read_all
from rafthttp.contrib.clients import AdapterCluster
from rafthttp.features.cache.handles import Cache
from rafthttp.features.cache.operations import topic_of
from rafthttp.raft.support import green_threads


class Watch:
    """The changes of some keys, for one thread or greenlet.

    Attributes:
        keys: those that are still watched.
    """

    def __init__(self, cluster: AdapterCluster, name: str, keys: Iterable[str]) -> None:
        self.keys = set(keys)
        self._cluster, self._name = cluster, name
        self._cache: Cache = cluster.blocking.namespace(name)
        self._listeners: dict[str, ClientListener] = {}
        self._unread = set(self.keys)
        self._heard: deque[tuple[str, bytes | None]] = deque()
        self._wakes: list[Callable[[], object]] = []
        self._has_read = self._has_begun = False

    def changes(self, seconds: float) -> list[tuple[str, bytes]]:
        """Return new values, and wait at most so long for some. A value may come twice.

        The first call only reads the keys. After a `RaftError`, the next call goes on.
        """
        if self._has_read and not self._has_begun:
            self._begin(seconds)
        elif not self._unread:
            self._wait(seconds)
        found = []
        while self._heard:
            key, value = self._heard.popleft()
            if value:
                found.append((key, value))
            else:  # it was too large, or broadcasts were missed
                self._unread.add(key)
        if not found:
            found += read_all(self._cache, list(self._unread & self.keys)).items()
            self._unread, self._has_read = set(), True
        return found

    def drop(self, key: str) -> None:
        """Stop watching a key."""
        self.keys.remove(key)
        if (listener := self._listeners.pop(key, None)) is not None:
            listener.close()

    def close(self) -> None:
        """Stop watching all keys."""
        for key in list(self.keys):
            self.drop(key)

    def _begin(self, seconds: float) -> None:
        client = self._cluster.client
        for key in self.keys - self._listeners.keys():
            topic = topic_of(self._name, key)
            self._listeners[key] = ClientListener(client, topic, partial(self._hear, key))
        for listener in self._listeners.values():
            listener.wait(seconds)
        self._unread, self._has_begun = set(self.keys), True

    def _hear(self, key: str, value: bytes | None) -> None:
        self._heard.append((key, value))
        wakes = self._wakes
        if wakes:
            wakes.pop()()

    def _wait(self, seconds: float) -> None:
        """Wait as `Errand` does, so that a signal's exception cannot block the client's thread."""

        def must_wait(wake: Callable[[], object]) -> bool:
            self._wakes = [wake]
            return not self._heard

        if green_threads.uses_gevent():
            green_threads.wait_for_thread(must_wait, seconds)
        else:
            heard = _thread.allocate_lock()
            heard.acquire()
            if must_wait(heard.release):
                heard.acquire(timeout=seconds)
