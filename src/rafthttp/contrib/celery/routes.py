"""Which queues get the messages of an exchange.

The binding of an ordinary queue is stored in the cluster, where every producer finds it. It has a
namespace of the cache to itself, so no other key can evict it.

A queue that only one process reads, and that ends with it, is no queue of the cluster. Its messages
are broadcasts, so a killed process leaves nothing behind. Control commands, their replies, events
and `kombu.common.Broadcast` use such queues. Producers learn of them by a binding of `BROADCAST`.
"""

from __future__ import annotations

import json
import re
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from typing import Any, Final, NamedTuple

from kombu.transport.virtual.exchange import STANDARD_EXCHANGE_TYPES

from rafthttp.client.features.queues import ClientListener
from rafthttp.contrib.clients import AdapterCluster
from rafthttp.state.sessions.patience import repeat_harmless

NAMESPACE: Final = "celery-bindings"
BROADCAST: Final = ""
"""Stands for the name of any such queue."""
_BROADCASTS_MAX: Final = 10_000
"""That wait in a process for one queue. The oldest become a gap."""
_TYPES: Final = {name: kind(None) for name, kind in STANDARD_EXCHANGE_TYPES.items()}
_ENDS_WITH_UUID: Final = re.compile(r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}$")


def is_of_celery(exchange: str) -> bool:
    """Return whether an exchange carries Celery's control commands, their replies, or events."""
    return exchange == "celeryev" or exchange.endswith(".pidbox")


class Binding(NamedTuple):
    """Gives a queue the messages with a routing key. `kind` is the type of the exchange."""

    exchange: str
    kind: str
    key: str
    queue: str

    def matches(self, routing_key: str) -> bool:
        """Return whether the queue gets a message with this key."""
        kind = _TYPES[self.kind]
        row: Any = kind.prepare_bind(self.queue, self.exchange, self.key, None)
        return bool(kind.lookup([row], self.exchange, routing_key, None))

    def is_private(self, *, auto_delete: bool) -> bool:
        """Return whether the queue belongs to one process.

        Under another `event_exchange`, a receiver of events is known by the UUID in its name.
        """
        is_receiver = self.kind == "topic" and _ENDS_WITH_UUID.search(self.queue) is not None
        is_own = auto_delete and (self.kind == "fanout" or is_receiver)
        return is_own or is_of_celery(self.exchange)


class Bindings:
    """The stored bindings of an application, and those that one connection has declared."""

    def __init__(self, cluster: AdapterCluster, prefix: str) -> None:
        self._cluster, self._prefix = cluster, prefix
        self._cache = cluster.blocking.namespace(NAMESPACE)
        self.own: set[Binding] = set()

    def of(self, exchange: str) -> set[Binding]:
        """Return those of an exchange. Own ones that the cluster has lost are stored again."""
        stored = repeat_harmless(lambda: self._read(exchange))
        if missing := {one for one in self.own.copy() if one.exchange == exchange} - stored:
            return repeat_harmless(lambda: self._change(exchange, lambda found: found | missing))
        return stored

    def add(self, binding: Binding) -> None:
        """Store a binding. This writes nothing if the cluster has it."""
        self.own.add(binding)
        self.of(binding.exchange)

    def remove(self, binding: Binding) -> None:
        """Remove a binding."""
        self.own.discard(binding)
        repeat_harmless(lambda: self._change(binding.exchange, lambda found: found - {binding}))

    def _read(self, exchange: str) -> set[Binding]:
        rows = json.loads(str(self._cache.get(self._prefix + exchange, "[]")))
        return {Binding(exchange, *row) for row in rows}

    def _change(
        self, exchange: str, change: Callable[[set[Binding]], set[Binding]]
    ) -> set[Binding]:
        name = self._prefix + exchange
        with self._cluster.client.lock(name, timeout=30):
            bindings = change(self._read(exchange))
            self._cache.set(name, json.dumps(sorted(one[1:] for one in bindings)))
        return bindings


class PrivateQueue:
    """The broadcasts that have arrived for a queue of this process, and None for each gap."""

    def __init__(
        self, cluster: AdapterCluster, prefix: str, on_arrival: Callable[[], None]
    ) -> None:
        self._cluster, self._prefix, self._on_arrival = cluster, prefix, on_arrival
        self._listeners: dict[str, ClientListener] = {}
        self.bindings: set[Binding] = set()
        self.arrived: deque[bytes | None] = deque()

    def add(self, binding: Binding) -> None:
        """Receive all that is published for a binding after this has returned."""
        self.bindings.add(binding)
        if (exchange := binding.exchange) not in self._listeners:
            client = self._cluster.client
            self._listeners[exchange] = ClientListener(client, self._prefix + exchange, self._take)
        repeat_harmless(self._listeners[exchange].wait)

    def _take(self, body: bytes | None) -> None:
        if len(self.arrived) == _BROADCASTS_MAX:
            with suppress(IndexError):  # the reader has caught up meanwhile
                self.arrived.popleft()
                self.arrived[0] = None
        self.arrived.append(body)
        self._on_arrival()

    def accepts(self, exchange: str, routing_key: str) -> bool:
        """Return whether a broadcast is for this queue."""
        return any(one.exchange == exchange and one.matches(routing_key) for one in self.bindings)

    def close(self) -> None:
        """Receive no more."""
        for listener in self._listeners.values():
            listener.close()
