"""`CommandBatch`: does what `BaseRequests.apply` does, for small commands of several clients.

They share their turn in the admission, and their first attempt. `Retries` alone decides what
follows a failed attempt, and whether its outcome is definite.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Awaitable
from functools import partial
from typing import Any, NamedTuple, Protocol

from rafthttp.member.forwarding.admission import (
    BATCHED_SIZE_BYTES,
    SMALL_SIZE_BYTES,
    CommandAdmission,
    SharedTurn,
)
from rafthttp.member.forwarding.retries import Retries
from rafthttp.raft.errors import Outcome, RaftError
from rafthttp.state.sessions.attempts import Effect
from rafthttp.state.sessions.envelope import Payload, SessionRequest, enclose


class Command(NamedTuple):
    """The arguments of `BaseRequests.apply`, and whether it would be called `urgently`."""

    data: bytes
    request_id: str | SessionRequest
    payload: Payload
    is_urgent: bool


class _Requests(Protocol):
    """What a batch needs of `MemberRequests`."""

    commands: int
    failures: Counter[Outcome]
    command_size_bytes_max: int

    def attempt(self, envelope: bytes, timeout: float) -> Awaitable[Any]: ...

    def attempt_all(self, envelopes: list[bytes], timeout: float) -> Awaitable[list[Any]]: ...


class CommandBatch:
    """Commands with one timeout. `send` must follow an `add` without a wait in between.

    Attributes:
        deadline: the time of the event loop at which the timeout ends.
    """

    def __init__(
        self, requests: _Requests, admission: CommandAdmission, retries: Retries, timeout: float
    ) -> None:
        self._requests = requests
        self._admission = admission
        self._retries = retries
        self._timeout = timeout
        self._began = asyncio.get_running_loop().time()
        self.deadline = self._began + timeout
        self._size_bytes_max = min(BATCHED_SIZE_BYTES - 1, requests.command_size_bytes_max)
        self._turn = SharedTurn(admission)
        self._envelopes: list[bytes] = []
        self._admitted_sizes: list[int] = []
        """For each envelope. It is 0 for an urgent command that bypasses the admission."""

    def add(self, command: Command) -> bool:
        """Add a command and return True, unless it is large, or must wait and is not urgent.

        Raises:
            ConfigError: its request id is malformed.
        """
        data, request_id, payload, is_urgent = command
        size = len(data)
        if size > self._size_bytes_max:
            return False
        envelope = enclose(request_id, payload, data)
        takes_turn = size < SMALL_SIZE_BYTES or not is_urgent
        is_admitted = takes_turn and self._turn.enter(len(self._envelopes), size)
        if not (is_admitted or is_urgent):
            return False
        self._envelopes.append(envelope)
        self._admitted_sizes.append(size if is_admitted else 0)
        return True

    def send(self) -> Awaitable[list[Any]]:
        """Make the first attempt. Return the answer of each command, or an error for `repeat`."""
        requests = self._requests
        requests.commands += len(self._envelopes)
        return self._turn.end_after(partial(requests.attempt_all, self._envelopes, self._timeout))

    async def repeat(self, position: int, error: Exception) -> Any:
        """Retry a command after the error of its first attempt, as far as that allows.

        Raises:
            Exception: as `BaseRequests.apply`.
        """
        if not isinstance(error, RaftError):
            raise error
        attempt = partial(self._requests.attempt, self._envelopes[position])
        repeat = partial(
            self._retries.repeat, attempt, error, self._began, self._timeout, Effect.ONCE
        )
        size = self._admitted_sizes[position]
        try:
            return await (self._admission.resume(size, repeat) if size else repeat())
        except RaftError as last_error:
            self._requests.failures[last_error.outcome] += 1
            raise
