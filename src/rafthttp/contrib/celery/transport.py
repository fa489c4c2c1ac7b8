"""kombu's transport for `rafthttp://`. It never polls, and Celery sees no failover."""

from __future__ import annotations

import logging
import time
from functools import partial
from typing import Any, Final

from kombu.transport import virtual

from rafthttp.contrib.celery.bell import Bell
from rafthttp.contrib.celery.channel import Channel
from rafthttp.contrib.celery.main_process import find_main_process, store_in_background
from rafthttp.contrib.celery.routes import Bindings, PrivateQueue
from rafthttp.contrib.celery.urls import cluster_of, prefix_of
from rafthttp.features.queues import calls
from rafthttp.raft.errors import ConfigError, RaftError

_log: Final = logging.getLogger("rafthttp.contrib.celery")


class Transport(virtual.Transport):
    """A connection of kombu. All those of a process share one `Client`.

    Raises:
        ConfigError: the URL or an option is not valid.
    """

    Channel = Channel
    can_parse_url = True
    driver_type = driver_name = "rafthttp"
    connection_errors = (*virtual.Transport.connection_errors, RaftError)
    recoverable_connection_errors = connection_errors
    implements = virtual.Transport.implements.extend(
        asynchronous=True, exchange_type=frozenset({"direct", "topic", "fanout"})
    )
    channels: list[Any]

    def __init__(self, client: Any, **options: Any) -> None:
        super().__init__(client, **options)
        self._url = ";".join(client.alt) or client.hostname or "rafthttp://"
        if client.alt and "," in self._url:  # kombu would fail at the first outage
            raise ConfigError("a list of broker URLs must have one member in each URL, no commas")
        if client.ssl:
            raise ConfigError("rafthttp:// takes the transport option tls, not broker_use_ssl")
        Channel.check(client.transport_options)
        self.cluster = cluster_of(self._url, client.transport_options)
        self.prefix = prefix_of(self._url)
        self.bindings = Bindings(self.cluster, self.prefix)
        self.private_queues: dict[str, PrivateQueue] = {}
        self._bell: Bell | None = None
        self._loop: Any = None
        self._was_lost = False

    @property
    def default_connection_params(self) -> dict[str, Any]:
        """Nothing: there is no default host."""
        return {}

    def as_uri(self, uri: str, include_password: bool = False, mask: str = "**") -> str:
        """Return the URL, which has no secret."""
        return self._url

    @property
    def bell(self) -> Bell:
        """Rings when a message has arrived. A connection that only publishes has none."""
        self._bell = self._bell or Bell()
        return self._bell

    def establish_connection(self) -> Any:
        """Check that the cluster answers and has queues.

        A worker checks only once. It connects for its first event or reply on its loop, where kombu
        would repeat a failed check without end.
        """
        main = find_main_process()
        if main is None or self.cluster not in main.reached:
            self.cluster.ask(calls.read_stats(self.prefix))
        if main is not None:
            main.reached.add(self.cluster)
        return self

    def close_connection(self, connection: Any) -> None:
        """Close the channels, and receive no more broadcasts."""
        super().close_connection(connection)
        while self.private_queues:
            self.private_queues.popitem()[1].close()
        bell, loop, self._bell, self._loop = self._bell, self._loop, None, None
        if bell is not None:
            if loop is not None and bell.reader.fileno() in loop.readers:
                loop.remove(bell.reader)
            bell.close()

    def on_lost(self) -> None:
        """Note, on the client's thread, that the cluster has removed a consumer."""
        self._was_lost = True
        if (bell := self._bell) is not None:
            bell.ring()

    def register_with_event_loop(self, connection: Any, loop: Any) -> None:
        """Let Celery's event loop deliver the messages."""
        self._loop = loop
        loop.add_reader(self.bell.reader, self._deliver_one)

    def drain_events(self, connection: Any, timeout: float | None = None, **_: Any) -> None:
        """Deliver one message, or raise `TimeoutError`."""
        end = None if timeout is None else time.monotonic() + timeout
        while not self._deliver_one():
            left = None if end is None else end - time.monotonic()
            if left is not None and left <= 0:
                raise TimeoutError("no message has arrived")
            self.bell.wait(left)

    def _deliver_one(self) -> bool:
        """Only one, so that a worker obeys a command or a signal before its next task."""
        if self._try_channels():
            return True  # the bell still rings, so the event loop calls again
        (bell := self.bell).silence()
        if has_delivered := self._try_channels():
            bell.ring()
        return has_delivered

    def _try_channels(self) -> bool:
        if self._was_lost:
            self._was_lost = False
            _log.warning("the cluster took this worker for dead, and gave its tasks to others")
            # The cluster may be a new one, or restored from an older backup.
            for exchange in {one.exchange for one in self.bindings.own}:
                store_in_background(partial(self.bindings.of, exchange))
        channels = self.channels
        return any(one.deliver_broadcast() for one in channels) or any(
            one.deliver() for one in channels
        )
