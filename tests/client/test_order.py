"""Which member `Client(node)` asks, while that of its own host comes and goes."""

import random
import sys
import time

import pytest

from harness.waiting import until
from rafthttp import Node, StateMachine, command, query
from rafthttp.client import nearby_member, order
from rafthttp.client.invocation import Invocation
from rafthttp.client.order import LOCAL, NoMemberError
from rafthttp.client.sender import Sender
from rafthttp.client.settings import ClientSettings, ListedMembers
from rafthttp.features.locks.requests import Look
from rafthttp.member.operations.client_format import Invoke, Open
from rafthttp.raft.errors import ForwardError, Outcome, SessionExpiredError

OWN, SECOND, THIRD = "127.0.0.1:1", "127.0.0.1:2", "127.0.0.1:3"


class Empty(StateMachine):
    count: int = 0

    @command
    def add(self) -> None:
        self.count += 1

    @query
    def get(self) -> int:
        return self.count


class Members:
    """A client whose members answer with their address, unless they have an error."""

    def __init__(self):
        node = Node(Empty, address=OWN, members=[OWN, SECOND, THIRD])
        self.sender = Sender(ClientSettings.of(node, None, None, "/raft", None, 60))
        self.sender._send_once = self._request
        self.sender._needs_greeting = lambda _: False  # see test_contacts.py
        self.errors, self.asked, self.cut_off = {}, [], ()

    async def _request(self, address, request, _):
        if isinstance(request, Open | Invoke):
            self.asked.append(address)
        if address == LOCAL:
            self.sender.own_host._has_member = self.errors.get(LOCAL) is not NoMemberError
        if address in self.cut_off and not (
            isinstance(request, Look) or getattr(request, "is_stale", False)
        ):
            raise ForwardError("no leader")
        if error := self.errors.get(address):
            raise error("no")
        return address

    async def call(self):
        self.asked.clear()
        await self.sender.send(Open(), 60)
        return self.asked

    async def call_stale(self):
        self.asked.clear()
        call = Invocation(Empty.get, (), {}, None, is_stale=True)
        await self.sender.send_call(call, time.monotonic() + 60)
        return self.asked


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux looks for a nearby member")
@pytest.mark.parametrize(("pause_seconds", "expected"), [(3600, [OWN]), (0, [LOCAL, OWN])])
async def test_a_client_with_a_url_tries_no_local_socket_between_two_searches(
    monkeypatch, pause_seconds, expected
):
    monkeypatch.setattr(nearby_member, "_ABSENT_SECONDS", pause_seconds)
    monkeypatch.setattr(nearby_member, "connect_to_advertisement", lambda _: None)
    sender = Sender(ClientSettings.of(ListedMembers([OWN, SECOND]), None, None, "/raft", None, 60))
    asked = []

    async def request(address, _request, seconds):
        asked.append(address)
        if address == LOCAL:
            await sender.local.attempt(b"", seconds)

    sender._send_once = request
    sender._needs_greeting = lambda _: False
    await sender.send(Open(), 60)
    assert asked == [LOCAL, OWN]
    asked.clear()
    await sender.send(Open(), 60)
    assert asked == expected
    await sender.close()


async def test_a_missing_member_is_used_again_by_the_first_call_after_its_return():
    members = Members()
    members.errors = {LOCAL: NoMemberError, OWN: ForwardError}
    assert await members.call() == [LOCAL, OWN, SECOND]
    assert await members.call() == [LOCAL, SECOND]
    members.errors = {}
    assert await members.call() == [LOCAL]


async def test_a_silent_member_delays_one_call_and_is_used_again_when_it_answers():
    members = Members()
    members.errors = {LOCAL: ForwardError}
    assert await members.call() == [LOCAL, SECOND]
    assert await members.call() == [SECOND]
    members.errors = {}
    await until(lambda: not members.sender.tasks.tasks)
    assert await members.call() == [LOCAL]


async def test_a_stale_query_goes_to_the_own_member_while_that_is_cut_off_but_not_silent():
    members = Members()
    members.cut_off = [LOCAL]
    assert await members.call() == [LOCAL, SECOND]
    assert await members.call_stale() == [LOCAL]
    assert await members.call() == [SECOND]
    members.errors = {LOCAL: ForwardError}
    assert await members.call_stale() == [LOCAL, SECOND]
    assert await members.call_stale() == [SECOND]
    members.errors = {}
    await until(lambda: len(members.sender.tasks.tasks) == 1)
    assert await members.call_stale() == [LOCAL]
    await members.sender.close()


async def test_stale_queries_return_to_an_own_member_without_a_local_socket(monkeypatch):
    monkeypatch.setattr(order, "_RETURN_SECONDS", 0)
    members = Members()
    members.errors = {LOCAL: NoMemberError, OWN: NoMemberError}
    assert await members.call_stale() == [LOCAL, OWN, SECOND]
    assert await members.call_stale() == [LOCAL, SECOND]
    del members.errors[OWN]
    await until(lambda: not members.sender.tasks.tasks)
    assert await members.call_stale() == [LOCAL, OWN]


@pytest.mark.parametrize("is_in_memory", [True, False])
async def test_a_command_that_may_be_applied_goes_only_to_a_new_state_again(is_in_memory):
    sender = Sender(ClientSettings.of(Node(Empty), None, None, "/raft", None, 60))
    lost = ForwardError("it has closed the connection", outcome=Outcome.UNKNOWN)
    answers = [bytes(16), lost, SessionExpiredError("expired"), b"1" * 16, b"done"]

    async def request(*_):
        sender.own_host._note_memory(bytes([len(answers) > 3]) if is_in_memory else b"")
        if isinstance(answer := answers.pop(0), Exception):
            raise answer
        return answer

    sender._send_once = request
    call = sender.send_call(Invocation(Empty.add, (), {}, None), time.monotonic() + 60)
    if is_in_memory:
        assert await call == b"done"
    else:
        with pytest.raises(SessionExpiredError, match="may have been applied"):
            await call


@pytest.mark.parametrize("seed", range(10))
async def test_one_round_finds_the_only_member_that_works(seed):
    chance, members = random.Random(seed), Members()
    for _ in range(50):
        working = chance.choice([LOCAL, SECOND, THIRD])
        failing = [one for one in (LOCAL, OWN, SECOND, THIRD) if one != working]
        members.errors = {one: chance.choice([NoMemberError, ForwardError]) for one in failing}
        asked = await members.call()
        assert asked[-1] == working
        assert len(asked) == len({*asked})
    await members.sender.close()
