"""The commands and reads of an application, sent to the leader until one attempt succeeds.

`Requests` decides what may be sent again, and for how long. It does not know HTTP, stores or
membership.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Awaitable
from typing import Any, Final

from rafthttp.node.forwarding.leader import LeaderClient
from rafthttp.node.forwarding.retries import Retries
from rafthttp.raft.errors import ConfigError, EntryTooLargeError, Outcome, RaftError
from rafthttp.raft.raft import Raft
from rafthttp.raft.runtime.commands.proposals import check_command
from rafthttp.raft.types import Index, State
from rafthttp.state.sessions.client import ClientSession, OnceClient
from rafthttp.state.sessions.envelope import Payload, SessionRequest, plain

_ATTEMPT_SECONDS_MIN: Final = 1.0
"""An attempt that may be repeated gets half of the time that is left, but at least this much."""

_DEPOSED_SECONDS: Final = 0.1
"""How long a former leader may still answer commands once another leader is known. A healthy one
answers within a round trip, a frozen one never. With sessions, commands can then be sent again."""


class Requests:
    """The requests of an application during one run of its node.

    Args:
        raft: the server of the node.
        leader_client: sends commands to the leader.
        command_size_bytes_max: size of the largest command.
        sessions: whether commands are applied once, however often they are sent.
        timeout: seconds for a request without a timeout of its own.

    Attributes:
        commands: how many commands were called.
        failures: how many of them raised a `RaftError`, by its outcome.
    """

    def __init__(
        self,
        raft: Raft,
        leader_client: LeaderClient,
        *,
        command_size_bytes_max: int,
        sessions: bool,
        timeout: float,
    ) -> None:
        self.commands = 0
        self.failures = Counter[Outcome]()
        self._raft = raft
        self._leader_client = leader_client
        self._command_size_bytes_max = command_size_bytes_max
        self._timeout = timeout
        self._leader_changed = asyncio.Event()
        retries = Retries(
            lambda: raft.state is State.SHUTDOWN, self._wait_leader_changed, lambda: raft.failure
        )
        self._retry = retries.run
        self._session_client = OnceClient(self._attempt, retries, timeout) if sessions else None

    async def apply(
        self,
        command: bytes,
        timeout: float | None,
        request_id: str | bytes | SessionRequest | None,
        request_payload: Payload,
    ) -> Any:
        """Replicate a command and return the state machine's answer; see `Node.apply`."""
        check_command(command)
        self.commands += 1
        try:
            size, size_max = len(command), self._command_size_bytes_max
            if size > size_max:
                raise EntryTooLargeError(
                    f"the command has {size} bytes; at most {size_max} are allowed"
                )
            if self._session_client is not None:
                return await self._session_client.apply(
                    command, self._seconds(timeout), request_id, request_payload
                )
            if request_id is not None:
                raise ConfigError("request_id needs a SessionFSM: Node(SessionFSM(fsm))")
            envelope = plain(command)
            return await self._retry(
                lambda remaining: self._leader_client.apply(self._raft, envelope, remaining),
                self._seconds(timeout),
            )
        except RaftError as error:
            self.failures[error.outcome] += 1
            raise

    async def open_session(self, timeout: float | None) -> ClientSession:
        """Open a session; see `Node.open_session`."""
        if self._session_client is None:
            raise ConfigError("a session needs a SessionFSM: Node(SessionFSM(fsm))")
        return await self._session_client.open(self._seconds(timeout))

    def read_index(self, timeout: float | None) -> Awaitable[Index]:
        """Wait until a local read is linearizable; see `Node.read_index`."""
        return self._retry(
            lambda remaining: self._raft.read_index(timeout=remaining),
            self._seconds(timeout),
            repeatable=True,
        )

    async def watch_leader(self) -> None:
        """Wake up waiting requests whenever the leader changes. Runs until it is cancelled."""
        loop = asyncio.get_running_loop()
        async for leader in self._raft.leader_changes():
            if leader is not None:
                self._leader_client.follow(leader)
                if self._session_client is not None:
                    loop.call_later(_DEPOSED_SECONDS, self._leader_client.leave_deposed, self._raft)
            self._leader_changed.set()
            self._leader_changed = asyncio.Event()

    async def close(self) -> None:
        """Wait for a session that is being opened. Call this after the server was shut down."""
        if self._session_client is not None:
            await self._session_client.close()

    async def _wait_leader_changed(self) -> None:
        await self._leader_changed.wait()

    def _seconds(self, timeout: float | None) -> float:
        if timeout is None:
            return self._timeout
        if not timeout > 0:
            raise ConfigError(f"timeout is {timeout}; it must be above 0")
        return timeout

    def _attempt(self, envelope: bytes, timeout: float) -> Awaitable[Any]:
        """Send a command once, and leave time for another attempt in case the answer is lost."""
        if self._raft.state is State.LEADER:
            return self._raft.apply(envelope, timeout=timeout)
        timeout = max(timeout / 2, min(timeout, _ATTEMPT_SECONDS_MIN))
        return self._leader_client.apply(self._raft, envelope, timeout)
