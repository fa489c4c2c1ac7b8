"""Provide `Raft`, the public consensus server. One instance is one member of a cluster."""

from __future__ import annotations

import asyncio
import logging
import random
import time
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass, replace
from typing import Any, BinaryIO

from rafthttp.raft.config import Config, ReloadableConfig, check_advertised
from rafthttp.raft.errors import (
    Outcome,
    RaftError,
    ShutdownError,
    TimedOutError,
)
from rafthttp.raft.fsm import FSM, check_fsm
from rafthttp.raft.members import RaftMembers
from rafthttp.raft.refusals import refusable
from rafthttp.raft.runtime import transfer
from rafthttp.raft.runtime.driver import Driver
from rafthttp.raft.runtime.lifecycle import bootstrap_live, readmit, watch_removal
from rafthttp.raft.runtime.proposals import COMMAND, check_command
from rafthttp.raft.runtime.reads import FollowerReads
from rafthttp.raft.runtime.startup import restore_and_load
from rafthttp.raft.storage.protocols import LogStore, SnapshotMeta, SnapshotStore
from rafthttp.raft.transport.protocols import Transport
from rafthttp.raft.types import (
    Configuration,
    Index,
    Leader,
    LogPosition,
    LogType,
    ServerAddress,
    ServerID,
    State,
)

_log = logging.getLogger("rafthttp.raft")


@dataclass(frozen=True, slots=True)
class Applied:
    """The result of a command.

    Attributes:
        index: the position of the command in the log.
        response: what `FSM.apply` returned for it.
    """

    index: Index
    response: Any


class Raft(RaftMembers):
    """A member of a Raft cluster (hashicorp/raft's `Raft`).

    Create it with `start` and end it with `shutdown`. Call its methods on the event loop that ran
    `start`; a call from another one raises RuntimeError and does nothing.

    Methods that wait have a `timeout` in seconds. None waits until the server knows the result.
    """

    @classmethod
    async def start(
        cls,
        config: Config,
        fsm: FSM,
        log_store: LogStore,
        snapshot_store: SnapshotStore | None,
        transport: Transport,
        *,
        forward_read: Callable[[Leader, float], Awaitable[Index]] | None = None,
        serving: bool = True,
        rng: random.Random | None = None,
        wall_ns: Callable[[], int] = time.time_ns,
    ) -> Raft:
        """Start a server on its stores. It serves the cluster from now on.

        The server owns the stores and the transport from now on, and `shutdown` closes them.

        Args:
            config: the settings.
            fsm: the application's state machine.
            log_store: the log, with the term and the vote.
            snapshot_store: the snapshots. If None, the log is never compacted, and snapshots of a
                leader are refused.
            transport: the connection to the other servers. `start` starts it.
            forward_read: asks the leader for a read index, within a timeout in seconds. Without it
                `read_index` raises NotLeaderError on followers.
            serving: if False, the server refuses every RPC until `readmit` is called. Use this for
                a server that has no state and may have been a voter before: it no longer knows its
                votes and what it acknowledged (S62). With state, it does not campaign meanwhile.
            rng: the random generator for election timeouts. The system's by default.
            wall_ns: the clock for `Log.appended_at_ns`, in nanoseconds since the Unix epoch.

        Returns:
            The running server.

        Raises:
            ConfigError: a setting is invalid, or the address of the transport names no host.
            StorageError: the disk cannot be read, its content is damaged, or no snapshot can be
                restored.
        """
        config.validate()
        check_advertised(transport.local_address)
        check_fsm(fsm)
        raft = cls(config, transport)
        raft._log_store = log_store
        state = await restore_and_load(config, fsm, log_store, snapshot_store)
        if not serving and state.last_index:
            beyond_log = LogPosition(state.hard_state.term, state.last_index + 1)
            state = replace(state, votes_from=max(state.votes_from, beyond_log))
        raft._driver = Driver(
            config,
            fsm,
            log_store,
            snapshot_store,
            transport,
            state,
            on_failed=raft._on_failed,
            rng=rng,
            wall_ns=wall_ns,
        )
        if forward_read is not None:
            raft._forwarded = FollowerReads(forward_read)
        raft._driver.inbound.refuses_all = not serving
        raft._driver.start()
        if config.shutdown_on_remove:
            watch_removal(raft._driver, raft.id, config.election_timeout, raft._begin_shutdown)
        return raft

    @refusable
    async def readmit(self, votes_from: LogPosition) -> None:
        """Start to serve, after the cluster has readmitted this server without its old state.

        Call this on a server started with `serving=False`, once a leader has committed a
        configuration without the server. Until its log reaches `votes_from`, the server votes only
        for candidates whose log does, and does not campaign. This also holds after a restart.

        Args:
            votes_from: the result of `committed_in_term` on that leader.

        Raises:
            StorageError: `votes_from` could not be stored. The server still refuses every RPC.
            ProtocolError: `votes_from` is out of range.
            ShutdownError: the server is shut down.
        """
        self._begin_call(None)
        await readmit(self._driver, self._log_store, votes_from)

    @property
    def refused_members(self) -> frozenset[ServerAddress]:
        """The addresses of servers that sent RPCs while this one was not `serving`."""
        return frozenset(self._driver.inbound.refused)

    @refusable
    async def write_values(self, values: Mapping[bytes, bytes | None]) -> None:
        """Write values of the application to the log store; None deletes a key.

        A store takes one call at a time. While the server runs, it alone may write to its stores,
        so it writes these values in turn with its own.

        Raises:
            StorageError: the values may or may not have been written.
            ShutdownError: definite; nothing was written.
        """
        self._begin_call(None)
        await self._driver.disk.call(self._log_store.set, values)

    # -- commands

    async def apply(self, data: bytes, *, timeout: float | None = None) -> Any:
        """Replicate one command, and return the result of the state machine (leader only).

        Returns once this server has applied the command. If `FSM.apply` raises an exception for it,
        this method raises that exception.

        Args:
            data: the command.
            timeout: in seconds.

        Raises:
            NotLeaderError: definite; send the command to `leader`.
            OverloadedError, EntryTooLargeError, LeadershipTransferError: definite; not proposed.
            LeadershipLostError: unknown; another leader may still commit the command.
            TimedOutError, ShutdownError, StorageFailedError: see `outcome`.
        """
        check_command(data)
        self._check_loop()
        try:
            deadline = None if timeout is None else self._begin_call(timeout)
            future = self._driver.propose(COMMAND, data, b"")
        except RaftError:
            await asyncio.sleep(0)  # what `refusable` does, without its coroutine a command
            raise
        if deadline is None:
            return (await future)[1]
        return (await self._within(future, deadline))[1]

    @refusable
    async def apply_log(
        self, data: bytes, extensions: bytes = b"", *, timeout: float | None = None
    ) -> Applied:
        """Replicate one command with extensions, and return its result with its index.

        Otherwise like `apply`.
        """
        check_command(data)
        check_command(extensions)
        deadline = self._begin_call(timeout)
        future = self._driver.propose(COMMAND, data, extensions)
        index, response = await self._within(future, deadline)
        return Applied(index, response)

    @refusable
    async def barrier(self, *, timeout: float | None = None) -> Index:
        """Wait until this leader has applied all commands before this call, and return the index.

        Raises the errors of `apply`.
        """
        deadline = self._begin_call(timeout)
        future = self._driver.propose(LogType.BARRIER, b"", b"")
        return (await self._within(future, deadline))[0]

    # -- a new cluster

    @refusable
    async def bootstrap_cluster(self, configuration: Configuration) -> None:
        """Start a new cluster with this running server, which must have no state yet.

        This is hashicorp/raft's `BootstrapCluster`; the function `bootstrap_cluster` does the same
        before the start. If several servers start the cluster together, call it on each with the
        same configuration. Returns once the configuration is durable. A server that was started
        with `serving=False` serves from then on: call this only if it is new.

        Raises:
            CantBootstrapError: the server already has state.
            ConfigError: this server is not a voter of the configuration.
        """
        self._begin_call(None)
        bootstrap_live(self._driver, configuration, self.id)
        core = self._driver.core
        await self._driver.watch(lambda: core.durable_index >= 1)
        self._driver.inbound.refuses_all = False

    # -- leadership

    @refusable
    async def leadership_transfer(self, *, timeout: float | None = None) -> Leader:
        """Transfer leadership to the voter with the most complete log, and return the new leader.

        The leader first sends that voter all entries (S65). Meanwhile new commands are refused with
        LeadershipTransferError. If no other server has taken over after the election timeout, this
        server leads on. Commands that were pending before are committed, or end with an unknown
        outcome. If a transfer is already running, this call waits for it, and only starts another
        one if this server still leads then.

        Raises:
            LeadershipTransferError: there is no suitable voter, or none took over in time. The
                outcome is definite if this server leads on, and unknown if another server may still
                take over.
            NotLeaderError: this server does not lead (S68).
            TimedOutError: the timeout passed. Definite or unknown as for LeadershipTransferError.
        """
        return await self._transfer(None, None, timeout)

    @refusable
    async def leadership_transfer_to_server(
        self, server_id: ServerID, address: ServerAddress, *, timeout: float | None = None
    ) -> Leader:
        """Transfer leadership to one voter, and return the new leader.

        The new leader is another server if that one was elected in the meantime. Otherwise like
        `leadership_transfer`.

        Args:
            server_id: the voter.
            address: its address in the configuration.
            timeout: in seconds.
        """
        return await self._transfer(server_id, address, timeout)

    async def hand_over(self, *, timeout: float, wait_heard: bool = False) -> bool:
        """Let another voter lead before this server stops.

        Does nothing on a follower, nor if too few other voters were heard lately to form a quorum:
        the cluster cannot go on without this server then. Failures are logged, not raised.

        Args:
            timeout: in seconds.
            wait_heard: also wait until the new leader has sent its first message, so that this
                server can forward the requests that it still has.

        Returns:
            Whether this server does not lead, or no longer.
        """
        self._check_loop()
        if not self._driver.core.is_dispensable or self._stop is not None:
            return self.state is not State.LEADER
        try:
            if wait_heard:
                await self.leadership_transfer(timeout=timeout)
            else:
                await transfer.step_down(self._driver, None, None, self._begin_call(timeout))
        except RaftError as error:
            _log.warning(
                "%s could not transfer its leadership before it stops: %s. The other members elect"
                " a leader once they miss its heartbeats.",
                self.id,
                error,
            )
        return self.state is not State.LEADER

    # -- snapshots

    @refusable
    async def snapshot(self, *, timeout: float | None = None) -> SnapshotMeta:
        """Take a snapshot of everything applied so far, and remove old entries from the log.

        Calls that run at the same time share one snapshot. It is completed even if the call times
        out or is cancelled.

        Raises:
            NothingNewToSnapshotError: nothing was applied since the last snapshot.
            SnapshotError: the state machine or the disk failed, or the server has no snapshot
                store. The server goes on.
        """
        deadline = self._begin_call(timeout)
        return await self._before(
            self._driver.snapshots.take(),
            deadline,
            "the snapshot was not completed within the timeout",
        )

    @refusable
    async def restore(
        self, meta: SnapshotMeta, source: BinaryIO, *, timeout: float | None = None
    ) -> None:
        """Replace the state of the whole cluster by a backup (leader only).

        This is for disaster recovery, like hashicorp/raft's `Restore`. The members of the cluster
        stay as they are. The backup gets an index above all others, and every other server receives
        it as a snapshot. Returns once a quorum has it. Pending commands end with an unknown
        outcome, and new ones are refused until then. Like a change of members, a restore waits for
        the first commit of a new leader and for another restore.

        The state machine of this server reads the backup first; if it refuses it, nothing has
        changed. If leadership is lost after that, the other servers may go on without the backup.
        This server then acknowledges nothing until the new leader has sent it their state.

        Args:
            meta: describes the backup. Only `index` and `size` are used.
            source: the backup. It is read on a thread, and not closed.
            timeout: in seconds. A restore that has not taken effect by then is given up.

        Raises:
            NotLeaderError, ConfigurationChangeError: the cluster cannot restore a backup now.
            SnapshotError: the restore failed. Nothing has changed if the outcome is definite.
            LeadershipLostError, TimedOutError, ShutdownError: see `outcome`.
        """
        deadline = self._begin_call(timeout)
        restores = self._driver.restorer
        await self._wait_changeable(deadline, lambda: not restores.is_busy)
        running = restores.begin(meta, source)
        try:
            async with asyncio.timeout_at(deadline):
                await asyncio.shield(running)
        except TimeoutError:
            given_up = restores.cancel_copying()
            raise TimedOutError(
                f"the backup was not restored within {timeout:g} s",
                outcome=Outcome.DEFINITE if given_up else Outcome.UNKNOWN,
                leader=self.leader_with_id(),
            ) from None
        except asyncio.CancelledError:
            if running.cancelled():
                raise ShutdownError(
                    f"server {self.id} was shut down during the restore", outcome=Outcome.UNKNOWN
                ) from None
            restores.cancel_copying()
            raise

    # -- settings

    def reloadable_config(self) -> ReloadableConfig:
        """Return the current values of the settings that `reload_config` can change."""
        return ReloadableConfig.of(self._config)

    def reload_config(self, changed: ReloadableConfig) -> None:
        """Change settings of the running server, with immediate effect.

        Raises:
            ConfigError: a setting is out of its bounds; nothing has changed.
            ShutdownError: the server is shut down.
        """
        self._begin_call(None)
        self._config = changed.applied_to(self._config)
        self._driver.reconfigure(self._config)

    # -- shutdown

    async def shutdown(self, *, hand_over: float | None = None) -> None:
        """Stop the server, and close its transport and stores. Pending calls end. Idempotent.

        Args:
            hand_over: how many seconds a leader may take to transfer its leadership first, so that
                the cluster does not have to wait for an election. None skips the transfer.
        """
        self._check_loop()
        if hand_over is not None:
            await self.hand_over(timeout=hand_over)
        if self._stop is None:
            self._stop = asyncio.get_running_loop().create_task(self._shutdown())
        await asyncio.shield(self._stop)

    # -- inside

    async def _shutdown(self) -> None:
        if self._forwarded is not None:
            self._forwarded.close(ShutdownError(f"server {self.id} was shut down"))
        await self._driver.close()

    async def _transfer(
        self, server_id: ServerID | None, address: ServerAddress | None, timeout: float | None
    ) -> Leader:
        return await transfer.hand_over(
            self._driver,
            server_id,
            address,
            self._begin_call(timeout),
            self._config.election_timeout,
        )

    def _on_failed(self, error: Exception) -> None:
        self._failure = error
        self._begin_shutdown()

    def _begin_shutdown(self) -> None:
        if self._stop is None:
            self._stop = asyncio.get_running_loop().create_task(self._shutdown())
