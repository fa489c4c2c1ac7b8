"""`Resuming`: the client's side of a command that its member holds (`held_commands.py`).

The member has the command meanwhile. So only its own answer to the command can be definite, and
every other end of the attempt leaves the outcome unknown.
"""

from __future__ import annotations

from typing import Self

from rafthttp.client.attempts import PACE, body_of, seconds_for_held_command
from rafthttp.client.connection import Frame
from rafthttp.http.outgoing.attempt_limit import AttemptLimit
from rafthttp.http.streams.handshake import printable
from rafthttp.member.operations.client_format import HELD, Resume
from rafthttp.raft.errors import ForwardError, Outcome, RaftError


class Resuming:
    """Within its block, send `next_request` to the same member for as long as `is_held`.

    Args:
        held: the member's first answer.
        seconds: how long the member may be silent.
        limit: that of the attempt.

    Attributes:
        answer: the member's latest answer.
    """

    def __init__(self, held: Frame, seconds: float, limit: AttemptLimit) -> None:
        self.answer = held
        self._attempt_seconds = seconds
        self._limit = limit
        self._is_prolonged_below = limit.call_seconds - seconds / 2
        """A ticket counts as progress only once the call has less time left than this. A member
        without a leader holds a command, too, but only for the time of an attempt."""

    def __enter__(self) -> Self:
        return self

    def __exit__(self, _kind: object, error: BaseException | None, _traceback: object) -> None:
        if isinstance(error, RaftError):
            text = f"the command has waited at the member, and then: {error}"
            raise ForwardError(text, outcome=Outcome.UNKNOWN) from error.__cause__

    @property
    def is_held(self) -> bool:
        """Whether the answer to the command is still to come."""
        code, _ = self.answer
        return code == HELD

    def next_request(self) -> tuple[bytes, float]:
        """Return the body to send, and how long to wait for its answer."""
        call_seconds = self._limit.call_seconds
        if call_seconds <= 0:
            raise ForwardError("the time of the call was over")
        seconds = max(min(self._attempt_seconds, call_seconds), PACE.attempt_min)
        _, ticket = self.answer
        request = Resume(ticket, seconds_for_held_command(call_seconds, self._attempt_seconds))
        return body_of(request, seconds), seconds

    def read(self, answer: Frame) -> None:
        """Take the answer to `next_request`."""
        self.answer = answer
        code, body = answer
        if code not in (200, HELD):
            raise ForwardError(printable(body))
        if code == HELD and self._limit.call_seconds < self._is_prolonged_below:
            self._limit.note_held()
