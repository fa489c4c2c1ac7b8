"""The leader's side of forwarded requests: does what another member asks for.

`forward_messages` defines the bodies. A request is never forwarded any further: if this server does
not lead, the member that asked tries the next leader itself.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any, Protocol

from rafthttp.http.incoming.handler import ForwardRequest, ForwardResponse
from rafthttp.http.messages import NOTHING_DONE
from rafthttp.node.forwarding import format as messages
from rafthttp.raft.errors import RaftError, ShutdownError
from rafthttp.raft.types import Index


class ForwardRaft(Protocol):
    """What a forwarded request needs of `Raft`."""

    async def apply(self, data: bytes, *, timeout: float | None = None) -> Any:
        """Replicate a command, on this server only."""
        ...

    async def confirm_read_index(self, *, timeout: float | None = None) -> Index:
        """Return an index that a linearizable read must include."""
        ...

    def flush_commit(self) -> None:
        """Send the commit index to the followers at once."""
        ...


async def answer_forward(
    running_raft: Callable[[], ForwardRaft], request: ForwardRequest
) -> ForwardResponse:
    """Carry out a forwarded request on this server.

    Args:
        running_raft: returns the server, or raises ShutdownError if it does not run.
        request: from another member.
    """
    try:
        body = await _answer(running_raft(), request.op, request.body)
    except messages.ForwardFormatError as error:  # nothing was proposed
        return ForwardResponse(400, str(error).encode())
    except ShutdownError as error:
        return ForwardResponse(503, str(error).encode(), NOTHING_DONE)
    return ForwardResponse(200, body)


async def _answer(raft: ForwardRaft, op: str, body: bytes) -> bytes:
    if op == messages.APPLY:
        commands = messages.decode_commands(body)
        calls = [raft.apply(data, timeout=timeout) for data, timeout in commands]
        if len(calls) == 1:  # `gather` would add a task and three event-loop iterations
            return messages.encode_answers([await _result_or_error(calls[0])])
        return messages.encode_answers(await asyncio.gather(*calls, return_exceptions=True))
    if op == messages.READ_INDEX:
        index = await _read_index(raft, messages.decode_read_index(body))
        return messages.encode_answers([index])
    raise messages.ForwardFormatError(f"the operation {op[:40]!r} is unknown")


async def _result_or_error(call: Awaitable[Any]) -> Any:
    try:
        return await call
    except Exception as error:  # noqa: BLE001 - it is the answer
        return error


async def _read_index(raft: ForwardRaft, timeout: float) -> Index | RaftError:
    try:
        index = await raft.confirm_read_index(timeout=timeout)
    except RaftError as error:
        return error
    raft.flush_commit()  # the follower that asked waits until it hears of this commit
    return index
