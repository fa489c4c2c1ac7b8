"""`PatientCall`: the attempts of a client's call that waits out an outage."""

from __future__ import annotations

import time
from typing import Any

from rafthttp.client.attempts import FailedAttempt
from rafthttp.client.invocation import Sendable
from rafthttp.client.sender import Sender
from rafthttp.state.sessions.attempts import Effect
from rafthttp.state.sessions.envelope import SessionRequest
from rafthttp.state.sessions.patience import Patience


class PatientCall:
    """Sends one call again after each timeout, on the client's thread.

    Args:
        sender: the client's sender.
        call: a query or a command.
        number: the number that the caller has taken for the command.
        failed: the attempt that the caller has made.
    """

    def __init__(
        self,
        sender: Sender,
        call: Sendable,
        number: SessionRequest | None,
        failed: FailedAttempt | None,
    ) -> None:
        self._sender = sender
        self._call = call
        self._first_number = number
        self._failed = failed
        self._states_lost = sender.states_lost if failed is None else failed.states_lost

    async def run(self, patience: Patience) -> Any:
        """Return the answer. For the errors, see `Patience.apply_once`."""
        if self._call.is_query:
            return await patience.repeat(self._send, Effect.HARMLESS)
        if not self._call.needs_number:  # it has a key
            return await patience.repeat(self._send, Effect.ONCE)
        return await patience.apply_once(
            lambda _: self._send(),  # the call has its number
            self._take_number,
            self._sender.numbering,
            lambda: self._sender.states_lost != self._states_lost,
        )

    async def _take_number(self) -> SessionRequest:
        number = self._first_number
        self._first_number = None
        if number is None:
            number = await self._sender.take_number(self._call, self._next_deadline())
            self._states_lost = self._sender.states_lost
        return number

    async def _send(self) -> Any:
        failed = self._failed
        self._failed = None
        return await self._sender.send_call(
            self._call, self._next_deadline(), failed, keeps_number=True
        )

    def _next_deadline(self) -> float:
        return time.monotonic() + self._sender.timeout
