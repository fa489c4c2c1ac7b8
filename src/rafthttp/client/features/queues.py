"""The consumers and listeners of a `Client` or an `AsyncClient`. They run on its thread."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any, Final, Protocol, cast

from rafthttp.client.background import Background
from rafthttp.client.feature_call import SendableUse
from rafthttp.client.sender import Sender
from rafthttp.features.queues import calls
from rafthttp.features.queues.consumer import Delivery, QueueConsumer
from rafthttp.features.queues.listeners import Listeners, TopicListener
from rafthttp.features.queues.subscription import ListenerLoop
from rafthttp.raft.errors import Outcome, ShutdownError, TimedOutError
from rafthttp.raft.support.durations import Duration

_log: Final = logging.getLogger("rafthttp.queues")


class _HasBackground(Protocol):
    def get_background(self) -> Background: ...


class _Client(Protocol):
    @property
    def internals(self) -> _HasBackground: ...


class QueuesOfClient:
    """Implements `Part`. Only the client's thread may use its attributes."""

    def __init__(self, sender: Sender) -> None:
        self._sender = sender
        self.listeners = Listeners(self.ask, sender.tasks)

    async def ask(self, call: calls.QueueCall[Any]) -> Any:
        """Carry out a call for which no worker of a web server waits."""
        return call.result(await self._sender.send_in_background(SendableUse(call)))

    def start(self) -> None:
        """Start nothing until there is a consumer or a listener."""

    def close(self, background: Background) -> None:
        """Wait for nothing: each consumer has its own `close`."""

    def abandon(self) -> None:
        """End the subscriptions."""
        self.listeners.end()


def _part(background: Background) -> QueuesOfClient:
    return cast("QueuesOfClient", background.parts[QueuesOfClient])


def get_listener_loop(client: _Client, *, blocks: bool) -> ListenerLoop:
    """Return where the listeners of a client run."""
    background = client.internals.get_background()
    run: Any = background.run if blocks else background.run_on_loop
    listeners, timeout = _part(background).listeners, background.sender.timeout
    # The subscription keeps the client, whose collection would end the thread.
    return ListenerLoop(
        listeners,
        background.post,
        lambda work, _=client: run(lambda _: work()),  # type: ignore[misc]
        timeout,
    )


class ClientListener:
    """Calls `take` on a client's thread with each broadcast of a topic, and with None at a gap."""

    def __init__(self, client: _Client, topic: str, take: Callable[[bytes | None], object]) -> None:
        topic = calls.check_name(topic, "the topic")
        self._listener = TopicListener(topic, lambda _, body: take(body))
        self._client, self._background = client, client.internals.get_background()
        self._listeners = _part(self._background).listeners
        self._background.post(partial(self._listeners.add, self._listener), starts=True)

    def wait(self, timeout: float | None = None) -> None:
        """Wait until it gets all that is published from then on, or raise `TimedOutError`."""
        if not self._listener.has_begun:
            self._background.run(partial(self._begin, timeout))

    async def await_start(self, timeout: float | None = None) -> None:
        """Do the same as `wait`, and let the running event loop wait."""
        if not self._listener.has_begun:
            await self._background.run_on_loop(partial(self._begin, timeout))

    async def _begin(self, timeout: float | None, sender: Sender) -> None:
        await self._listeners.begin(self._listener, sender.timeout if timeout is None else timeout)

    def close(self) -> None:
        """Stop listening soon."""
        self._background.post(partial(self._listeners.remove, self._listener))


class ClientConsumer(QueueConsumer):
    """A `QueueConsumer` that runs on a client's thread from now on."""

    def __init__(
        self,
        client: _Client,
        take: Callable[[Delivery], object],
        on_lost: Callable[[], object] | None = None,
        ttl: Duration = 10.0,
        *,
        takes_reports: bool = False,
    ) -> None:
        super().__init__(take, on_lost, ttl, takes_reports=takes_reports)
        self._client, self._background = client, client.internals.get_background()
        self._ended = asyncio.Event()
        self._background.post(self._start, starts=True)

    def _start(self) -> None:
        tasks, ask = self._background.sender.tasks, _part(self._background).ask

        async def run() -> None:
            await self.run(ask, tasks.owner)
            self._ended.set()
            await asyncio.Event().wait()

        self._task = tasks.keep("consumes queues", run)

    def flush(self, timeout: float | None = None) -> None:
        """Do what `QueueConsumer.drain` says, or raise `TimedOutError`."""
        self._background.run(partial(self._flush, timeout))

    async def aflush(self, timeout: float | None = None) -> None:
        """Do the same as `flush`, and let the running event loop wait."""
        await self._background.run_on_loop(partial(self._flush, timeout))

    def close(self) -> None:
        """Send what is left, and return the other messages. It does nothing in a forked child."""
        with suppress(ShutdownError):
            self._background.run(self._close, cancels=False)

    async def aclose(self) -> None:
        """Do the same as `close`, and let the running event loop wait."""
        with suppress(ShutdownError):
            await self._background.run_on_loop(self._close, cancels=False)

    async def _flush(self, timeout: float | None, sender: Sender) -> None:
        seconds = sender.timeout if timeout is None else timeout
        try:
            async with asyncio.timeout(seconds):
                await self.drain()
        except TimeoutError:
            text = f"no leader has answered a consumer within {seconds:g} s, and it keeps trying"
            raise TimedOutError(text, outcome=Outcome.UNKNOWN) from None

    async def _close(self, sender: Sender) -> None:
        if self._task.done():
            return
        self.leave()
        try:
            async with asyncio.timeout(sender.timeout):
                await self._ended.wait()
        except TimeoutError:
            _log.warning(
                "%s: a consumer of queues ends without an answer of the cluster. Tasks that it has"
                " finished may run again",
                sender.tasks.owner,
            )
        finally:
            self._task.cancel()
