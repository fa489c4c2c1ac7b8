"""The first release's tools for users' tests: `simulate`, and a cluster in one process."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from types import SimpleNamespace
from typing import Any, BinaryIO

import msgpack

from rafthttp import FSM, BytesSnapshot, Log, ServerID
from rafthttp.deprecation import deprecated
from rafthttp.raft import LogStore, LogType
from rafthttp.testing import Cluster

Store = LogStore


class Faults(SimpleNamespace):
    """What `simulate` was to make go wrong. It now chooses that itself."""


class Recorder(FSM):
    """Keeps every command, and answers with their number."""

    def __init__(self) -> None:
        self.logs: list[Log] = []

    @property
    def data(self) -> list[bytes]:
        """The commands, in their order."""
        return [log.data for log in self.logs]

    def apply(self, log: Log) -> int:
        """Keep a command."""
        self.logs.append(log)
        return len(self.logs)

    def snapshot(self) -> BytesSnapshot:
        """Return the commands."""
        return BytesSnapshot(msgpack.packb(self.data))

    def restore(self, source: BinaryIO) -> None:
        """Replace the commands."""
        commands = enumerate(msgpack.unpackb(source.read()), 1)
        self.logs = [Log(index, 0, LogType.COMMAND, data) for index, data in commands]


def simulate(
    today: Callable[..., None], /, *args: Any, faults: object = None, events: int = 0, **kwargs: Any
) -> None:
    """Do `simulate`, whose histories no longer have a network."""
    del faults, events
    deprecated(
        "simulate(faults=, events=)", "they have no effect. commands= is the length of a history"
    )
    today(*args, **kwargs)


def cluster(
    init: Callable[..., None],
    self: Cluster[Any],
    /,
    size: int = 3,
    *,
    make_fsm: Callable[[], FSM] = Recorder,
    **options: Any,
) -> None:
    """Construct a `Cluster`."""
    deprecated("Cluster(size, make_fsm=)", "write Cluster(make_fsm, size)")
    init(self, make_fsm, size, **options)


def isolate(self: Cluster[Any]) -> Callable[[ServerID], None]:
    """Return `Cluster.isolate`."""
    deprecated("Cluster.isolate", "write disconnect")
    return self.disconnect


def rejoin(self: Cluster[Any]) -> Callable[[ServerID], None]:
    """Return `Cluster.rejoin`."""
    deprecated("Cluster.rejoin", "write reconnect")
    return self.reconnect


async def until(condition: Callable[[], bool], timeout: float = 10) -> None:
    """Wait until a condition holds.

    Raises:
        TimeoutError: it did not in time.
    """
    async with asyncio.timeout(timeout):
        while not condition():  # noqa: ASYNC110 - nothing signals the user's condition
            await asyncio.sleep(0.002)


def in_loop(test: Callable[[], Coroutine[Any, Any, None]]) -> Callable[[], None]:
    """Turn a coroutine function into a test that may take a minute."""

    def run() -> None:
        asyncio.run(asyncio.wait_for(test(), 60))

    run.__name__, run.__doc__ = test.__name__, test.__doc__
    return run
