"""Sends commands and reads to the leader, which may be this very server.

Knows who leads and how a request reaches another member. Retries are up to the caller
(`requests`); the bodies are defined in `forward_messages`.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final, NoReturn

from rafthttp.http.layer import Layer
from rafthttp.http.messages import OUTCOME_HEADER
from rafthttp.node import forward_messages as messages
from rafthttp.node.forward_messages import ForwardRefusedError
from rafthttp.node.forwarder import Forwarder
from rafthttp.raft.errors import (
    EntryTooLargeError,
    ForwardError,
    NotLeaderError,
    Outcome,
    RaftError,
    ShutdownError,
    UnknownLeaderError,
)
from rafthttp.raft.raft import Raft
from rafthttp.raft.types import Index, Leader, ServerAddress, State

_INDEX_RESPONSE_BYTES_MAX: Final = 64 << 10
"""The answer to a read has an index, or an error with its text."""


class LeaderClient:
    """Sends requests to the leader, as far as the server that is passed with them knows it.

    Args:
        layer: forwards requests to other members.
        address_of: returns the address at which to dial a member now.
        pending_bytes_max: how many bytes of commands may be under way before new ones are refused
            with `OverloadedError`.
    """

    def __init__(
        self,
        layer: Layer,
        address_of: Callable[[Leader], ServerAddress],
        *,
        pending_bytes_max: int,
    ) -> None:
        self._layer = layer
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
        response = await self._forward(
            leader, messages.READ_INDEX, body, timeout, _INDEX_RESPONSE_BYTES_MAX
        )
        return messages.decode_index(leader, response)

    async def close(self) -> None:
        """End the requests under way. Idempotent."""
        await self._forwarder.close()

    async def _send_commands(
        self, leader: Leader, body: bytes, timeout: float, response_bytes_max: int
    ) -> bytes:
        return await self._forward(leader, messages.APPLY, body, timeout, response_bytes_max)

    async def _forward(
        self, leader: Leader, op: str, body: bytes, timeout: float, response_bytes_max: int
    ) -> bytes:
        address = self._address_of(leader)
        response = await self._layer.forward(
            address, op, body, timeout, response_size_bytes_max=response_bytes_max
        )
        if response.status != 200:
            text = response.body[:200].decode(errors="replace").strip()
            headers = {name.lower(): value for name, value in response.headers}
            nothing_done = headers.get(OUTCOME_HEADER.lower()) == "definite"
            raise_for_status(leader, response.status, text, nothing_done=nothing_done)
        return response.body


def raise_for_status(
    leader: Leader, status: int, text: str, *, nothing_done: bool = False
) -> NoReturn:
    """Raise the error that an HTTP status other than 200 stands for.

    Args:
        leader: the server that was asked.
        status: of its response, or of a proxy's.
        text: the body of the response.
        nothing_done: whether the response says so in its header. Without it, a 503 may come from a
            proxy whose connection to the leader broke after it had passed on the request. A 409
            then means that a proxy sent the request twice, and the leader took the first one.

    Raises:
        RaftError: definite if the leader refused before it looked at the body.
    """
    refused = f"the leader {leader.id} answered {status}" + (f": {text}" if text else "")
    if status == 405:  # hashicorp/raft with Go's raft-http
        raise ForwardRefusedError(
            f"the leader {leader.id} accepts no forwarded commands; send them to {leader.address}",
            leader=leader,
        )
    if status in {400, 401, 403, 404, 411, 415, 426}:
        raise ForwardRefusedError(refused, leader=leader)
    if status == 409 and nothing_done:
        # A member of another cluster has got the leader's address, as happens when containers are
        # replaced. It has looked at no command, and another leader will be known soon.
        raise UnknownLeaderError(refused)
    if status == 413:
        raise EntryTooLargeError(refused, leader=leader)
    if status == 503 and nothing_done:
        raise UnknownLeaderError(refused)
    raise ForwardError(refused, outcome=Outcome.UNKNOWN, leader=leader)
