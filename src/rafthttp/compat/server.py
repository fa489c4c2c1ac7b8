"""`Raft` and the functions on its stores, with a stable store beside the log store."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import Any, Protocol, Self, runtime_checkable

from rafthttp import FSM, Config, Configuration, Server, ServerAddress, ServerID, raft
from rafthttp.compat.transports import with_todays_calls
from rafthttp.deprecation import deprecated
from rafthttp.raft import LatestConfiguration, LogBatch, LogPosition, LogStore, Raft, SnapshotStore
from rafthttp.state.sessions.first_log import convert_first_log
from rafthttp.state.sessions.fsm import SessionFSM


@runtime_checkable
class StableStore(Protocol):
    """Keeps the term, the vote and a few other values. Today a `LogStore` does that, too."""

    def get(self, key: bytes) -> bytes | None:
        """Return the value of `key`, or None."""
        ...

    def set(self, values: Mapping[bytes, bytes | None]) -> None:
        """Write all values or none, durably. None deletes a key."""
        ...


class LogWrite(raft.LogWrite):
    """A `LogWrite` whose values are called `stable`."""

    __slots__ = ()

    def __new__(
        cls,
        stable: Mapping[bytes, bytes | None],
        truncate_from: int | None = None,
        batches: tuple[LogBatch, ...] = (),
        reset_to: int | None = None,
    ) -> Self:
        """Take the fields under their old names."""
        return super().__new__(cls, stable, truncate_from, batches, reset_to)


class _TwoStores:
    """A log store and a stable store as one store. They are written in the first release's order.

    Values come first: a term or a vote may be ahead of the entries, but never behind them. Only the
    first entry of a cluster comes before them, as values without it would count as a cluster.
    """

    def __init__(self, log: LogStore, stable: StableStore, *, entries_first: bool) -> None:
        self._log, self._stable, self._entries_first = log, stable, entries_first
        self.get, self.set = stable.get, stable.set
        self.blocking = log.blocking or getattr(stable, "blocking", True)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._log, name)

    def write(self, writes: Sequence[raft.LogWrite]) -> None:
        values = {key: value for write in writes for key, value in write.values.items()}
        entries = [
            write._replace(values={})
            for write in writes
            if write.batches or write.truncate_from or write.reset_to is not None
        ]
        if values and not self._entries_first:
            self._stable.set(values)
        if entries:
            self._log.write(entries)
        if values and self._entries_first:
            self._stable.set(values)

    def maintain(self) -> None:
        if hasattr(self._log, "maintain"):
            self._log.maintain()

    def close(self) -> None:
        self._log.close()
        if hasattr(self._stable, "close"):
            self._stable.close()


def _one(log: Any, stable: StableStore, *, entries_first: bool = False) -> Any:
    return log if log is stable else _TwoStores(log, stable, entries_first=entries_first)


def start(
    today: Callable[..., Awaitable[Raft]],
    cls: type[Raft],
    /,
    config: Config,
    fsm: FSM,
    log_store: LogStore,
    stable_store: StableStore,
    snapshot_store: SnapshotStore | None,
    transport: Any,
    *,
    takes_part: bool = True,
    **options: Any,
) -> Awaitable[Raft]:
    """Do `Raft.start`."""
    deprecated("Raft.start with a stable_store", "leave it out, and write serving= for takes_part=")
    store, transport = _one(log_store, stable_store), with_todays_calls(transport)

    async def converted() -> Raft:
        if isinstance(fsm, SessionFSM):
            await convert_first_log(fsm, store, snapshot_store)
        return await today(
            cls, config, fsm, store, snapshot_store, transport, serving=takes_part, **options
        )

    return converted()


def identify(
    today: Callable[..., Awaitable[ServerID]], self: Raft, /, address: str, *, timeout: float
) -> Awaitable[ServerID]:
    """Do `Raft.identify`."""
    deprecated("Raft.identify(address)", "pass a Server(id, address)")
    return today(self, Server(ServerID(""), ServerAddress(address)), timeout=timeout)


def take_part(self: Raft) -> Callable[[LogPosition], Awaitable[None]]:
    """Return `Raft.take_part`."""
    deprecated("Raft.take_part", "write readmit")
    return self.readmit


def recover_cluster(
    today: Callable[..., Awaitable[raft.Recovered]],
    /,
    config: Config,
    fsm: FSM,
    log_store: LogStore,
    stable_store: StableStore,
    snapshot_store: SnapshotStore,
    configuration: Configuration,
) -> Awaitable[raft.Recovered]:
    """Do `recover_cluster`."""
    deprecated("recover_cluster with a stable_store", "leave it out")
    return today(config, fsm, _one(log_store, stable_store), snapshot_store, configuration)


async def bootstrap_cluster(
    config: Config,
    log_store: LogStore,
    stable_store: StableStore,
    snapshot_store: SnapshotStore | None,
    configuration: Configuration,
) -> None:
    """Write the first configuration of a new cluster."""
    store = _one(log_store, stable_store, entries_first=True)
    await raft.bootstrap_cluster(config, store, snapshot_store, configuration)


def has_existing_state(
    log_store: LogStore, stable_store: StableStore, snapshot_store: SnapshotStore | None
) -> bool:
    """Return whether a member of a cluster has ever used these stores."""
    return raft.has_existing_state(_one(log_store, stable_store), snapshot_store)


def get_configuration(
    log_store: LogStore, stable_store: StableStore, snapshot_store: SnapshotStore | None
) -> LatestConfiguration:
    """Read the latest configuration of a stopped server."""
    stored = raft.get_configuration(_one(log_store, stable_store), snapshot_store)
    return LatestConfiguration(stored.configuration, stored.index)
