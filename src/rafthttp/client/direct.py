"""Lets the calling thread or task make the first attempt of a call itself.

That saves two switches of threads. It needs an idle stream to the member that the client prefers.
`Sender` gets every other call, and every call whose first attempt fails, with its number in the
session, its deadline and that failure. So only `Sender` decides on repetitions.
"""

from __future__ import annotations

import asyncio
import time
from concurrent.futures import Future

from rafthttp.client.attempts import REFUSALS, FailedAttempt, answer_in, body_of
from rafthttp.client.background import Background, closed_during_call, result_of
from rafthttp.client.connection import Frame
from rafthttp.client.invocation import Invocation
from rafthttp.raft.errors import CommandError, EntryTooLargeError, Outcome, RaftError, ShutdownError
from rafthttp.raft.types import ServerAddress


def send(background: Background, call: Invocation) -> bytes:
    """Return the answer to a call, and block until then. For the errors, see `Sender.send`."""
    sender, failed = background.sender, None
    deadline = time.monotonic() + sender.timeout
    session = sender.session
    number = session.begin_for(call) if call.needs_number else None
    try:
        if (number or not call.needs_number) and (route := sender.route(call)) is not None:
            address, pool, connection = route
            seconds, states_lost = sender.first_attempt_seconds, sender.states_lost
            try:
                frame = pool.call(connection, body_of(call.request(), seconds), seconds)
                if (answer := _answer(address, frame)) is not None:
                    return answer
            except RaftError as error:
                failed = FailedAttempt(address, error, states_lost)
        return result_of(_hand_over(background, call, deadline, failed))
    except (EntryTooLargeError, CommandError) as error:
        raise call.explain(error) from None
    finally:
        session.end(number)


async def send_on_loop(background: Background, call: Invocation) -> bytes:
    """Do the same as `send`, and let the running event loop wait."""
    sender, failed = background.sender, None
    deadline = time.monotonic() + sender.timeout
    session = sender.session
    number = session.begin_for(call) if call.needs_number else None
    try:
        if (number or not call.needs_number) and (route := sender.route(call)) is not None:
            address, pool, connection = route
            seconds, states_lost = sender.first_attempt_seconds, sender.states_lost
            try:
                frame = await pool.call_on_loop(
                    connection, body_of(call.request(), seconds), seconds
                )
                if (answer := _answer(address, frame)) is not None:
                    return answer
            except RaftError as error:
                failed = FailedAttempt(address, error, states_lost)
        return await asyncio.wrap_future(_hand_over(background, call, deadline, failed))
    except (EntryTooLargeError, CommandError) as error:
        raise call.explain(error) from None
    finally:
        session.end(number)


def _answer(address: ServerAddress, frame: Frame) -> bytes | None:
    """Return None if nothing was done, and the same member may accept the call in another form."""
    code, body = frame
    if code == 400 or code in REFUSALS:
        return None
    answer: bytes | None = answer_in(address, code, body)
    return answer


def _hand_over(
    background: Background, call: Invocation, deadline: float, failed: FailedAttempt | None
) -> Future[bytes]:
    try:
        return background.submit(lambda sender: sender.send_call(call, deadline, failed))
    except ShutdownError:
        if failed is None or failed.error.outcome is Outcome.DEFINITE:
            raise
        raise closed_during_call() from None
