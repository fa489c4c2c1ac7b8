"""Sends commands and reads to the leader, which may be this very server.

Knows who leads and how a request reaches another member. Retries are up to the caller
(`requests`); the bodies are defined in `forward_messages`.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Any, Final

from rafthttp.http.layer import Layer
from rafthttp.http.messages import ForwardResponse
from rafthttp.http.streams.call_frames import Receipt
from rafthttp.node.forwarding import format as messages
from rafthttp.node.forwarding.batches import Forwarder
from rafthttp.node.forwarding.streams import CallClient
from rafthttp.raft.errors import (
    NotLeaderError,
    RaftError,
    ShutdownError,
    UnknownLeaderError,
)
from rafthttp.raft.raft import Raft
from rafthttp.raft.types import Index, Leader, ServerAddress, ServerID, State

_INDEX_RESPONSE_BYTES_MAX: Final = 64 << 10
"""The answer to a read has an index, or an error with its text."""


class LeaderClient:
    """Sends requests to the leader, as far as the server that is passed with them knows it.

    Args:
        layer: opens streams to other members.
        address_of: returns the address at which to dial a member now.
        pending_bytes_max: how many bytes of commands may be under way before new ones are refused
            with `OverloadedError`.
        applies_once: whether a command may be sent again. If not, a command whose stream is cut
            waits for the leader's receipt.

    Attributes:
        calls: the streams to the leader.
    """

    def __init__(
        self,
        layer: Layer,
        address_of: Callable[[Leader], ServerAddress],
        *,
        pending_bytes_max: int,
        applies_once: bool,
    ) -> None:
        self.calls = CallClient(layer, needs_receipts=not applies_once)
        self._address_of = address_of
        self._found: Leader | None = None
        """The leader that `find_leader` found. What the server itself hears takes precedence."""
        self._forwarder = Forwarder(self._send_commands, pending_bytes_max=pending_bytes_max)

    async def apply(self, raft: Raft, envelope: bytes, timeout: float) -> Any:
        """Replicate one command, here or through the leader. It is sent once. See `Raft.apply`."""
        if raft.state is State.LEADER:
            return await raft.apply(envelope, timeout=timeout)
        if raft.state is State.SHUTDOWN:
            because = "" if raft.failure is None else f": {raft.failure}"
            raise ShutdownError(f"the server is shut down{because}")
        leader = raft.leader_with_id() or self._found
        if leader is None or leader.id == raft.id:
            raise UnknownLeaderError("no leader is known")
        try:
            return await self._forwarder.apply(leader, envelope, timeout)
        except NotLeaderError as error:
            if leader is self._found:
                self._found = error.leader
            raise

    def follow(self, leader: Leader) -> None:
        """Send nothing more to former leaders, and stop waiting for their receipts."""
        self._forwarder.follow(leader)
        self.calls.follow(leader)

    def leave_deposed(self, raft: Raft) -> None:
        """Fail commands that wait for a former leader (`Forwarder.leave_deposed`)."""
        leader = raft.leader_with_id()
        if leader is not None:
            self._forwarder.leave_deposed(leader)

    async def find_leader(self, raft: Raft, timeout: float) -> None:
        """Ask the other voters who leads, and send commands there while no leader is heard.

        This is for a server that can reach the others, but cannot be reached by them. If no voter
        names a leader within `timeout` seconds each, nothing changes.
        """
        for server in raft.get_configuration().configuration.voters:
            if server.id == raft.id:
                continue
            asked = Leader(server.id, server.address)
            try:
                await self.read_index(asked, timeout)
                self._found = asked
            except RaftError as error:
                self._found = error.leader
            if self._found is not None and self._found.id != raft.id:
                return

    async def read_index(self, leader: Leader, timeout: float) -> Index:
        """Ask another server, the leader, for a read index.

        Raises:
            RaftError: always definite, as a read changes nothing.
        """
        body = messages.encode_read_index(timeout)
        response = await self.calls.call(
            self._locate(leader), messages.READ_INDEX, body, timeout, _INDEX_RESPONSE_BYTES_MAX
        )
        return messages.decode_index(leader, messages.body_of(leader, response))

    async def send_receipt(self, raft: Raft, member: ServerID, receipt: Receipt) -> None:
        """Send a receipt to a member that has called this server, unless it was removed."""
        server = raft.get_configuration().configuration.get(member)
        if server is not None:
            await self.calls.send_receipt(self._locate(Leader(member, server.address)), receipt)

    async def close(self) -> None:
        """End the requests under way. Idempotent."""
        await self._forwarder.close()
        self.calls.close()

    def _locate(self, leader: Leader) -> Leader:
        address = self._address_of(leader)
        return leader if address == leader.address else Leader(leader.id, address)

    def _send_commands(
        self, leader: Leader, body: bytes, timeout: float, response_bytes_max: int
    ) -> Awaitable[ForwardResponse]:
        member = self._locate(leader)
        return self.calls.call(member, messages.APPLY, body, timeout, response_bytes_max)
