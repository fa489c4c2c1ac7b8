"""The client of sessions: which number each request gets, and when a session is replaced."""

import asyncio
from typing import Any

import pytest

from rafthttp import Outcome, SessionExpiredError, TimedOutError
from rafthttp.member.forwarding.once import OnceClient
from rafthttp.member.forwarding.retries import Retries
from rafthttp.raft import ForwardError
from rafthttp.raft.errors import UnknownLeaderError
from rafthttp.state.sessions.client import ClientSession
from rafthttp.state.sessions.envelope import HEAD, EnvelopeKind


class Replicas:
    """Answers the requests with one result after the other, and records them."""

    def __init__(self, *results: object) -> None:
        self.kinds: list[EnvelopeKind] = []
        self.sequences: list[int] = []
        self._results = list(results)

    async def attempt(self, envelope: bytes, timeout: float) -> Any:
        _, _, kind, _, sequence, _ = HEAD.unpack_from(envelope)
        self.kinds.append(EnvelopeKind(kind))
        if kind == EnvelopeKind.OPEN:
            return None
        self.sequences.append(sequence)
        result = self._results.pop(0)
        if isinstance(result, Exception):
            raise result
        return result


async def no_change() -> None:
    await asyncio.Event().wait()


async def applied(replicas: Replicas) -> Any:
    client = OnceClient(replicas.attempt, Retries(lambda: False, no_change), 5.0)
    try:
        return await client.apply(b"", 5.0, None, None)
    finally:
        session = client._numbering.session
        assert session is None or session.span == 0


async def test_a_repeated_request_keeps_its_number() -> None:
    replicas = Replicas(ForwardError("lost"), UnknownLeaderError("no leader is known"), "done")
    assert await applied(replicas) == "done"
    assert replicas.sequences == [1, 1, 1]


async def test_an_expired_session_is_replaced_if_nothing_can_have_been_applied() -> None:
    replicas = Replicas(SessionExpiredError("gone"), "done")
    assert await applied(replicas) == "done"
    assert replicas.kinds == [
        EnvelopeKind.OPEN,
        EnvelopeKind.REQUEST,
        EnvelopeKind.OPEN,
        EnvelopeKind.REQUEST,
    ]


async def test_an_expired_session_is_an_error_after_an_unknown_outcome() -> None:
    """The first attempt may have been applied, and a new session could apply it twice."""
    replicas = Replicas(ForwardError("lost"), SessionExpiredError("gone"), "done")
    with pytest.raises(SessionExpiredError) as caught:
        await applied(replicas)
    assert caught.value.outcome is Outcome.UNKNOWN
    assert replicas.kinds == [EnvelopeKind.OPEN, EnvelopeKind.REQUEST, EnvelopeKind.REQUEST]


async def test_a_timeout_before_the_command_is_sent_is_definite() -> None:
    """Two commands wait for the session. The first then blocks the loop until the other is late."""
    replicas = Replicas("done")
    loop = asyncio.get_running_loop()
    short_until = loop.time() + 0.05

    async def attempt(envelope: bytes, timeout: float) -> Any:
        answer = await replicas.attempt(envelope, timeout)
        while replicas.sequences and loop.time() <= short_until + 0.05:
            pass
        return answer

    client = OnceClient(attempt, Retries(lambda: False, no_change), 5.0)
    long = asyncio.ensure_future(client.apply(b"", 5.0, None, None))
    short = asyncio.ensure_future(client.apply(b"", 0.05, None, None))
    with pytest.raises(TimedOutError) as caught:
        await short
    assert caught.value.outcome is Outcome.DEFINITE
    assert await long == "done"
    assert replicas.sequences == [1]


def test_requests_of_a_session_may_end_in_any_order() -> None:
    session = ClientSession(b"x" * 16)
    requests = [session.begin() for _ in range(4)]
    assert [request.sequence for request in requests] == [1, 2, 3, 4]
    for ended, lowest in ((2, 1), (0, 2), (3, 2), (1, 5)):
        session.end(requests[ended])
        assert session.lowest == lowest
    assert session.begin().lowest == 5
