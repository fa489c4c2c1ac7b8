"""Lets the calling thread or task make the first attempt of a call itself.

That saves two switches of threads. It needs an idle stream to the member that the client prefers.
`Sender` gets every other call, and every call whose first attempt fails, with its number in the
session, its deadline and that failure. So only `Sender` decides on repetitions. It also gets a
command while much is under way, because that needs admission.
"""

from __future__ import annotations

import time
from collections.abc import Awaitable, Callable, Coroutine
from functools import partial
from typing import Any, Final, Self, TypeAlias

from rafthttp.client.attempts import REFUSALS, FailedAttempt, answer_in, body_of
from rafthttp.client.background import Background
from rafthttp.client.connection import Connection, Frame
from rafthttp.client.errand import closed_during_call
from rafthttp.client.invocation import Sendable
from rafthttp.client.patient_call import PatientCall
from rafthttp.client.pool import Pool
from rafthttp.client.sender import Sender
from rafthttp.raft.errors import CommandError, EntryTooLargeError, Outcome, RaftError, ShutdownError
from rafthttp.state.sessions.envelope import SessionRequest
from rafthttp.state.sessions.patience import Patience

_DIRECT_BYTES_MAX: Final = 512 << 10
"""Of the commands that callers send themselves. A link of 10 Mbit/s takes under half a second."""

Guard: TypeAlias = (
    Patience | Callable[[Sender, Callable[[], Awaitable[bytes]]], Coroutine[Any, Any, bytes]]
)
"""Runs the attempts that `Sender` makes for a call, and may end them early or prolong them."""


def send(background: Background, call: Sendable, guard: Guard | None = None) -> bytes:
    """Return the answer to a call, and block until then. For the errors, see `Sender.send`."""
    with _Sending(background, call) as sending:
        if (attempt := sending.begin()) is not None:
            try:
                if sending.accepts(Pool.call(*attempt)):
                    return sending.answer
            except RaftError as error:
                sending.note(error)
            except BaseException as error:
                sending.note_interruption(error)
                raise
        return background.run(partial(sending.hand_over, guard))


async def send_on_loop(background: Background, call: Sendable, guard: Guard | None = None) -> bytes:
    """Do the same as `send`, and let the running event loop wait."""
    with _Sending(background, call) as sending:
        if (attempt := sending.begin()) is not None:
            try:
                if sending.accepts(await Pool.call_on_loop(*attempt)):
                    return sending.answer
            except RaftError as error:
                sending.note(error)
            except BaseException as error:
                sending.note_interruption(error)
                raise
        return await background.run_on_loop(partial(sending.hand_over, guard))


class _Sending:
    """All that a caller decides about one call, however it waits."""

    answer: bytes

    def __init__(self, background: Background, call: Sendable) -> None:
        self._background = background
        self._call = call
        self._deadline = time.monotonic() + background.sender.timeout
        self._number: SessionRequest | None = None
        self._failed: FailedAttempt | None = None

    def __enter__(self) -> Self:
        return self

    def __exit__(self, _kind: object, error: BaseException | None, _traceback: object) -> None:
        self._background.sender.direct_calls.discard(self._call)
        if self._number is not None:
            self._background.sender.numbering.end(self._number)
        if error is None:
            return
        if isinstance(error, EntryTooLargeError | CommandError):
            raise self._call.explain(error) from None
        is_unknown = self._failed is not None and self._failed.error.outcome is Outcome.UNKNOWN
        if is_unknown and isinstance(error, ShutdownError) and not self._background.is_open:
            raise closed_during_call() from None

    def begin(self) -> tuple[Pool, Connection, bytes, float] | None:
        """Return the arguments of `Pool.call`, if the caller can make the first attempt."""
        sender, call = self._background.sender, self._call
        if not (call.is_query or self._fits(sender, call)):
            return None
        if call.needs_number:
            self._number = sender.numbering.begin_for(call)
            if self._number is None:
                return None
        if (stream := sender.take_stream(call)) is None:
            return None
        self._address, pool, connection = stream
        self._states_lost = sender.states_lost
        seconds = sender.first_attempt_seconds
        return pool, connection, body_of(call.request(), seconds), seconds

    @staticmethod
    def _fits(sender: Sender, call: Sendable) -> bool:
        """Count a command as sent by its caller, and return whether it needs no admission."""
        sender.direct_calls.add(call)
        size, queue = call.size_bytes, sender.admission.queue_for(call.size_bytes)
        others = queue.under_way_bytes + (len(sender.direct_calls) - 1) * size
        return not queue.waiting_bytes and (not others or others + size <= _DIRECT_BYTES_MAX)

    def accepts(self, frame: Frame) -> bool:
        """Return whether there is an `answer`. If not, the call needs another form."""
        code, body = frame
        if code == 400 or code in REFUSALS:
            return False
        self.answer = answer_in(self._address, code, body)
        return self._call.is_answered_by(self.answer)

    def note(self, error: RaftError) -> None:
        """Note that the first attempt has failed."""
        self._failed = FailedAttempt(self._address, error, self._states_lost)

    def note_interruption(self, error: BaseException) -> None:
        """Let the next call try another member, if a signal or cancellation has ended this one."""
        if isinstance(error, CommandError):  # this is the member's answer
            return
        sender = self._background.sender
        # Without the contact, the next call goes to the client's thread, behind `pass_over`.
        sender.contacts.forget(self._address)
        self._background.post(partial(sender.pass_over, self._address, self._call))

    def hand_over(self, guard: Guard | None, sender: Sender) -> Coroutine[Any, Any, bytes]:
        """Return the coroutine that makes all further attempts."""
        sender.direct_calls.discard(self._call)
        if isinstance(guard, Patience):
            return PatientCall(sender, self._call, self._number, self._failed).run(guard)
        work = partial(sender.send_call, self._call, self._deadline, self._failed)
        return work() if guard is None else guard(sender, work)
