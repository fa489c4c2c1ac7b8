"""One attempt of a client at one member: its request, its answer, and what a failure means."""

from __future__ import annotations

from typing import Any, Final, Literal, NamedTuple, NoReturn

import msgspec

from rafthttp.client.order import NoMemberError
from rafthttp.http.streams.call_frames import NOT_DONE
from rafthttp.http.streams.handshake import printable
from rafthttp.node.forwarding.format import ForwardFormatError, decode_answers
from rafthttp.node.operations.client_format import ClientRequest
from rafthttp.raft.errors import (
    EntryTooLargeError,
    ForwardError,
    Outcome,
    OverloadedError,
    RaftError,
    RequestReusedError,
    SessionExpiredError,
    TimedOutError,
    VersionError,
)
from rafthttp.raft.types import ServerAddress

REFUSALS: Final = (NOT_DONE, 401, 403)
"""The codes with which a member refuses a request before it has looked at it."""

_MEMBER_SHARE: Final = 0.8
"""The member gives up after this part of an attempt, so that its reason reaches the client."""

_FINAL: Final = (EntryTooLargeError, OverloadedError, RequestReusedError, SessionExpiredError)
"""Errors that another member would report, too."""

_encode: Final = msgspec.msgpack.Encoder().encode
_decode_bytes: Final = msgspec.msgpack.Decoder(
    tuple[Literal[1], tuple[tuple[Literal[0], bytes]]]
).decode
"""Reads the usual answer of `forwarding/format.py` faster than `decode_answers`."""


class UnknownRequestError(ForwardError):
    """A member cannot read a request, perhaps because it runs an earlier release."""


class ProxyLimitError(ForwardError):
    """A proxy or web server in front of a member finds a request too large; that is not signed."""


class FailedAttempt(NamedTuple):
    """An attempt that the caller has made itself.

    Attributes:
        address: of the member.
        error: of the attempt.
        states_lost: `Sender.states_lost` before the attempt.
    """

    address: ServerAddress
    error: RaftError
    states_lost: int


def body_of(request: ClientRequest, seconds: float) -> bytes:
    """Encode a request for an attempt that may take so long."""
    return _encode((_MEMBER_SHARE * seconds, request))


def refusal_of(address: ServerAddress, code: int, body: bytes) -> ForwardError:
    """Return the error for a response after which nothing was done."""
    status = 503 if code == NOT_DONE else code
    return ForwardError(f"{address} answered {status}: {printable(body)}", outcome=Outcome.DEFINITE)


def answer_in(address: ServerAddress, code: int, body: bytes) -> Any:
    """Return the answer in a member's response, whose code is `NOT_DONE` or an HTTP status.

    Raises:
        RaftError: the member's own, or the one that the code stands for.
        CommandError: the command was applied, but its answer cannot be sent.
    """
    if code != 200:
        refusal = refusal_of(address, code, body)
        if code == 413:
            raise EntryTooLargeError(f"{refusal}; see Config.entry_size_bytes_max")
        if code == 400:
            raise UnknownRequestError(str(refusal), outcome=Outcome.DEFINITE)
        raise refusal if code in REFUSALS else ForwardError(str(refusal), outcome=Outcome.UNKNOWN)
    try:
        return _decode_bytes(body)[1][0][1]
    except msgspec.DecodeError:
        pass
    try:
        (answer,) = decode_answers(body, 1)
    except ForwardFormatError as error:
        raise ForwardError(f"the answer of {address} cannot be read: {error}") from error
    if isinstance(answer, Exception):
        raise answer
    return answer


class Failures:
    """The failed attempts of one request.

    Attributes:
        refusal: of a member whose release does not fit, or of its proxy. Other members may differ.
        has_found: whether a member of this round may exist: not every connection was refused.
        found_at: the last time that this was so.
    """

    def __init__(
        self, now: float, *, is_command: bool = False, may_be_unknown: bool = False
    ) -> None:
        self._is_command = is_command
        self._final = (*_FINAL, UnknownRequestError) if may_be_unknown else _FINAL
        self.outcome = Outcome.DEFINITE
        self.reasons: dict[ServerAddress, str] = {}
        self.texts = self.reasons.values()
        self.refusal: RaftError | None = None
        self.has_found = False
        self.found_at = now

    def note(self, address: ServerAddress, error: RaftError, now: float, deadline: float) -> None:
        """Note an attempt, and raise its error if no other member can do better."""
        if self._is_command and error.outcome is Outcome.UNKNOWN:
            self.outcome = Outcome.UNKNOWN
        if isinstance(error, self._final):
            raise_final(error, self.outcome)
        if isinstance(error, VersionError):
            self.refusal = error
        elif isinstance(error, ProxyLimitError):
            self.refusal = EntryTooLargeError(str(error), outcome=self.outcome)
        if not isinstance(error, NoMemberError):
            self.has_found, self.found_at = True, now
        if address not in self.reasons or now < deadline:  # else it was cut short
            self.reasons[address] = str(error) if address in str(error) else f"{address}: {error}"

    def raise_error(self) -> NoReturn:
        """End a request for which no attempt is left."""
        if self.refusal is not None:
            raise_final(self.refusal, self.outcome)
        is_definite = self.outcome is Outcome.DEFINITE
        effect = "nothing was done" if is_definite else "it may still be applied"
        text = f"no member carried the request out in time, and {effect}"
        raise TimedOutError("; ".join([text, *self.texts]), outcome=self.outcome)


def raise_final(error: RaftError, outcome: Outcome) -> NoReturn:
    """Raise the error of one attempt with the outcome of all attempts."""
    if outcome is Outcome.DEFINITE or error.outcome is outcome:
        raise error
    text = f"another attempt may have been applied: {error}"
    raise type(error)(text, outcome=outcome) from error
