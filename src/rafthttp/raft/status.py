"""Report the state of a server: its role, its indexes, its configuration and its metrics."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from dataclasses import dataclass
from typing import Final

from rafthttp.raft.config import Config
from rafthttp.raft.observer import Observer
from rafthttp.raft.runtime.driver import Driver
from rafthttp.raft.runtime.metrics import Metrics
from rafthttp.raft.storage.protocols import LogStore
from rafthttp.raft.transport.protocols import Transport
from rafthttp.raft.types import (
    PROTOCOL_VERSION,
    Configuration,
    Index,
    Leader,
    ServerAddress,
    ServerID,
    State,
    Term,
)

# The oldest protocol that `wire.rpc` accepts, and the version of the snapshot stores.
_PROTOCOL_VERSION_MIN: Final = 2
_SNAPSHOT_VERSION: Final = 1


@dataclass(frozen=True, slots=True)
class LatestConfiguration:
    """The latest configuration in the log of a server, committed or not.

    Attributes:
        configuration: the members.
        index: the index of the entry with this configuration.
    """

    configuration: Configuration
    index: Index


@dataclass(frozen=True, slots=True)
class PeerProgress:
    """What a leader knows of another member.

    Attributes:
        match_index: the member has every entry up to here on its disk. 0 until it has answered.
        contact: when the member last answered, in seconds of the event loop's clock. Until it has
            answered, when this leader was elected.
    """

    match_index: Index
    contact: float


class RaftStatus:
    """The methods and properties of `Raft` that only report."""

    def __init__(self, config: Config, transport: Transport) -> None:
        self._config = config
        self._transport = transport
        self._driver: Driver
        self._log_store: LogStore
        self._stop: asyncio.Task[None] | None = None
        self._failure: Exception | None = None
        self._loop = asyncio.get_running_loop()

    def get_configuration(self) -> LatestConfiguration:
        """Return the latest configuration in this server's log, committed or not."""
        core = self._driver.core
        return LatestConfiguration(core.configuration, core.configuration_index)

    @property
    def id(self) -> ServerID:
        """The id of this server."""
        return self._config.local_id

    @property
    def address(self) -> ServerAddress:
        """The address at which other servers reach this one."""
        return self._transport.local_address

    @property
    def state(self) -> State:
        """The current role."""
        return State.SHUTDOWN if self._stop is not None else self._driver.core.state

    @property
    def current_term(self) -> Term:
        """The current term."""
        return self._driver.core.term

    @property
    def last_index(self) -> Index:
        """The index of the last entry in the log, on disk or still being written."""
        return self._driver.core.last_index

    @property
    def commit_index(self) -> Index:
        """The highest index that this server knows to be committed."""
        return self._driver.core.commit_index

    @property
    def applied_index(self) -> Index:
        """The highest index that the state machine has applied."""
        return self._driver.applier.applied

    @property
    def last_contact(self) -> float | None:
        """Seconds since the leader was last heard: 0 on the leader, None if never."""
        core = self._driver.core
        if core.state is State.LEADER:
            return 0.0
        heard = core.last_contact_ns
        return None if heard is None else max(0, self._driver.now_ns() - heard) / 1e9

    def peer_progress(self, server_id: ServerID) -> PeerProgress | None:
        """Return how far another member is (leader only).

        None if this server does not lead, or the other one is no member.
        """
        core = self._driver.core
        heard = core.contact_ns(server_id)
        return None if heard is None else PeerProgress(core.match_index(server_id), heard / 1e9)

    @property
    def failure(self) -> Exception | None:
        """The error that stopped this server, or None."""
        return self._failure or self._driver.failure

    def leader_with_id(self) -> Leader | None:
        """Return the leader, or None if this server knows none."""
        return None if self._stop is not None else self._driver.leader

    def leader_changes(self) -> AsyncIterator[Leader | None]:
        """Iterate over the leaders: the current one first, then each change, until the shutdown.

        A slow reader skips to the newest. None means that no leader is known.
        """
        return self._driver.notifier.leaders()

    def register_observer(self, observer: Observer) -> None:
        """Report observations to `observer` until `deregister_observer` or the shutdown."""
        self._driver.notifier.register(observer)

    def deregister_observer(self, observer: Observer) -> None:
        """Report nothing more to `observer`; its iterator ends. Idempotent."""
        self._driver.notifier.deregister(observer)

    def stats(self) -> dict[str, str | int | float | None]:
        """Return metrics for people and monitoring.

        The keys are hashicorp/raft's where it has them.
        """
        core, snapshots = self._driver.core, self._driver.snapshots
        return {
            "state": self.state.value,
            "state_reason": self._driver.notifier.role_reason,
            "term": core.term,
            "last_log_index": core.last_index,
            "last_log_term": core.last_term,
            "last_snapshot_index": snapshots.last_index,
            "last_snapshot_term": snapshots.last_term,
            "snapshot_error": snapshots.error,
            "commit_index": core.commit_index,
            "applied_index": self.applied_index,
            "fsm_pending": core.commit_index - self.applied_index,
            "pending_applies": len(self._driver.pending),
            "last_contact": self.last_contact,
            "num_peers": self._num_peers(),
            "latest_configuration_index": core.configuration_index,
            "latest_configuration": ", ".join(
                f"{s.id} at {s.address} ({s.suffrage.name.lower()})" for s in core.configuration
            ),
            "protocol_version": PROTOCOL_VERSION,
            "protocol_version_min": _PROTOCOL_VERSION_MIN,
            "protocol_version_max": PROTOCOL_VERSION,
            "snapshot_version_min": _SNAPSHOT_VERSION,
            "snapshot_version_max": _SNAPSHOT_VERSION,
            "failure": None if self.failure is None else str(self.failure),
            **_snapshot_figures(self._driver),
        }

    def metrics(self) -> Metrics:
        """Return what this server has counted and timed since its start."""
        driver = self._driver
        return Metrics(
            commit_time=driver.pending.commit_time,
            store_logs=driver.disk.flush_time,
            fsm_apply_batch=driver.applier.batch_time,
            event_loop_delay=driver.loop_watch.longest_delay_ns(driver.now_ns()) / 1e9,
            roles=driver.notifier.roles,
            leaders=driver.notifier.history,
            snapshot_index=driver.snapshots.last_index,
            snapshot_failures=driver.snapshots.failures,
            snapshots_received=driver.inbound.installer.received,
        )

    def _num_peers(self) -> int:
        """Count the other voters; 0 if this server does not vote (as hashicorp/raft counts)."""
        voters = self._driver.core.configuration.voters
        return len(voters) - 1 if any(server.id == self.id for server in voters) else 0

    def __repr__(self) -> str:
        return f"<Raft {self.id} at {self.address}: {self.state.value} in term {self.current_term}>"


def _snapshot_figures(driver: Driver) -> dict[str, int | None]:
    """Return the progress of running snapshot transfers in bytes; None if none is running."""
    persisting, restoring = driver.snapshots.persisting, driver.restorer.progress
    receiving, sending = driver.inbound.installer.progress, driver.sender.progress.values()
    return {
        "snapshot_persisting_bytes": None if persisting is None else persisting.done,
        "snapshot_receiving_bytes": None if receiving is None else receiving.done,
        "snapshot_receiving_size": None if receiving is None else receiving.size,
        "snapshot_restoring_bytes": None if restoring is None else restoring.done,
        "snapshot_restoring_size": None if restoring is None else restoring.size,
        "snapshot_sending_peers": len(sending),
        "snapshot_sending_bytes": sum(p.done for p in sending) if sending else None,
        "snapshot_sending_size": sum(p.size or 0 for p in sending) if sending else None,
    }
