"""What a client makes of each end of a command that its member holds."""

import asyncio
from types import SimpleNamespace

import pytest

from harness.waiting import until
from rafthttp.client.order import NoMemberError
from rafthttp.client.pool import Pool
from rafthttp.client.sender import Sender
from rafthttp.client.settings import ClientSettings
from rafthttp.http.outgoing.attempt_limit import AttemptLimit
from rafthttp.http.outgoing.dial import dial_tcp
from rafthttp.http.streams.call_frames import NOT_DONE
from rafthttp.member.forwarding.format import encode_answer
from rafthttp.member.operations.client_format import (
    HELD,
    UNKNOWN_TICKET,
    WITHDRAW_SECONDS,
    Open,
    Resume,
    request_decoder,
)
from rafthttp.raft.errors import ForwardError, Outcome, OverloadedError, RaftError
from rafthttp.support.supervisor import BackgroundTasks

ADDRESS = "127.0.0.1:1"
TICKET = (HELD, b"the ticket")
DONE = (200, encode_answer(b"done"))

by_way = pytest.mark.parametrize("way", ["thread", "loop", "route"])


class Member:
    """Gives these answers, or raises them, and takes a second for each."""

    def __init__(self, *answers):
        self.answers = list(answers)
        self.bodies = []
        self.limit = AttemptLimit(10, lambda: len(self.bodies))

    def answer(self, body, *_):
        self.bodies.append(body)
        answer = self.answers.pop(0)
        if isinstance(answer, BaseException):
            raise answer
        return answer

    async def answer_on_loop(self, body, *_):
        return self.answer(body)

    async def call(self, way):
        """Return the last frame of a stream, or the answer that `Sender` reads from it."""
        if way == "route":
            return await self._call_by_route()
        pool = Pool(BackgroundTasks("client"))
        connection = SimpleNamespace(call=self.answer, call_on_loop=self.answer_on_loop)
        given_back = []
        pool.give_back = given_back.append
        try:
            if way == "thread":
                return pool.call(connection, b"command", 2, self.limit)
            return await pool.call_on_loop(connection, b"command", 2, self.limit)
        finally:
            assert given_back == [connection]

    async def _call_by_route(self):
        sender = Sender(ClientSettings([ADDRESS], None, None, "/raft", None, 10, dial=dial_tcp()))
        sender._members[ADDRESS].attempt = self.answer_on_loop
        try:
            with self.limit:
                return 200, encode_answer(await sender._send_once(ADDRESS, Open(), 2))
        finally:
            await sender.close()


@by_way
async def test_a_client_presents_its_ticket_until_it_has_the_answer(way):
    member = Member(TICKET, TICKET, TICKET, DONE)
    assert await member.call(way) == DONE
    assert [b"the ticket" in body for body in member.bodies] == [False, True, True, True]


@by_way
@pytest.mark.parametrize(
    "end",
    [
        lambda: NoMemberError("connection refused", outcome=Outcome.DEFINITE),
        lambda: ForwardError("nothing was sent", outcome=Outcome.DEFINITE),
        *(
            lambda code=code: (code, b"no")
            for code in (NOT_DONE, UNKNOWN_TICKET, 400, 401, 412, 413, 429, 500, 503)
        ),
    ],
)
async def test_any_end_but_the_answer_leaves_the_outcome_unknown(way, end):
    with pytest.raises(RaftError) as failure:
        await Member(TICKET, TICKET, end()).call(way)
    assert type(failure.value) is ForwardError
    assert failure.value.outcome is Outcome.UNKNOWN


async def test_the_members_own_refusal_of_a_held_command_is_definite():
    with pytest.raises(OverloadedError) as failure:
        await Member(TICKET, (200, encode_answer(OverloadedError("too much")))).call("route")
    assert failure.value.outcome is Outcome.DEFINITE


@by_way
async def test_tickets_do_not_prolong_a_call_beyond_its_timeout(way):
    member = Member(*[TICKET] * 20)
    with pytest.raises(ForwardError) as failure:
        await member.call(way)
    assert failure.value.outcome is Outcome.UNKNOWN
    assert len(member.bodies) == 10


@by_way
async def test_a_cancellation_stays_one(way):
    with pytest.raises(asyncio.CancelledError):
        await Member(TICKET, asyncio.CancelledError()).call(way)


async def test_a_command_that_is_cancelled_in_an_http_request_is_withdrawn():
    member = Member(TICKET, asyncio.CancelledError(), (UNKNOWN_TICKET, b""))
    sender = Sender(ClientSettings([ADDRESS], None, None, "/raft", None, 10, dial=dial_tcp()))
    sender._members[ADDRESS].attempt = member.answer_on_loop
    try:
        with member.limit, pytest.raises(asyncio.CancelledError):
            await sender._send_once(ADDRESS, Open(), 2)
        await until(lambda: not member.answers, "the member gets a third request")
    finally:
        await sender.close()
    _, request = request_decoder([])(member.bodies[-1])
    assert request == Resume(b"the ticket", WITHDRAW_SECONDS)
