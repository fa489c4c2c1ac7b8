"""A silent member delays neither a client's first call, nor the call after an interrupted one."""

import asyncio
import random
from contextlib import asynccontextmanager

import pytest

from harness.clocks.virtual_time import in_virtual_time
from rafthttp import Node, Outcome, ShutdownError, TimedOutError
from rafthttp.client.order import LOCAL, NoMemberError
from rafthttp.client.sender import Sender
from rafthttp.client.settings import ClientSettings
from rafthttp.features.locks.requests import Wait
from rafthttp.member.operations.client_format import Open
from rafthttp.raft.errors import ForwardError
from rafthttp.state.sessions.patience import FAIL_FAST, OUTLAST_RESTART

ADDRESSES = [f"127.0.0.1:{port}" for port in range(1, 6)]
FIRST, SECOND = ADDRESSES[:2]
SILENT = 1000


@pytest.fixture
def keep_to_the_first_member():
    """Keep the real head start, because no load changes virtual time."""


def now():
    return asyncio.get_running_loop().time()


class Members:
    """Stands for the network. Each member answers with its address after its delay."""

    def __init__(self, sender):
        self.sender = sender
        self.delays = {}
        self.stopped = set()
        self.cut_off = set()
        self.greeted = []
        self.asked = []
        sender._send_once = self.request
        sender.contacts._greet = self.greet

    async def reach(self, address, seconds):
        if address == LOCAL:
            self.sender.own_host._has_member = LOCAL not in self.stopped
        if address in self.stopped:
            raise NoMemberError("refused", outcome=Outcome.DEFINITE)
        delay = self.delays.get(address, 0.001)
        await asyncio.sleep(min(delay, seconds))
        if delay > seconds:
            raise ForwardError("no answer") from TimeoutError()

    async def greet(self, address, seconds):
        self.greeted.append(address)
        try:
            await self.reach(address, seconds)
        except ForwardError as error:
            return error
        return None

    async def request(self, address, request, seconds):
        if isinstance(request, Open) and address not in self.stopped:
            self.asked.append(address)
        await self.reach(address, seconds)
        if address in self.cut_off:
            raise ForwardError("no leader")
        return address

    async def call(self, **options):
        return await self.sender.send(Open(), 10, **options)


@asynccontextmanager
async def fake_members(*, has_local=False, addresses=ADDRESSES):
    node = Node(address=FIRST, members=addresses)
    members = Members(Sender(ClientSettings.of(node, None, None, "/raft", None, 10)))
    if not has_local:
        members.stopped.add(LOCAL)
    try:
        yield members
    finally:
        await members.sender.close()


@pytest.mark.parametrize("seed", range(20))
@in_virtual_time
async def test_a_first_call_soon_goes_to_one_member_that_answers(seed):
    chance = random.Random(seed)
    async with fake_members(has_local=True) as members:
        working = chance.choice(ADDRESSES[1:])
        for address in [LOCAL, *ADDRESSES]:
            if address == working:
                continue
            if chance.random() < 0.7:
                members.delays[address] = SILENT
            else:
                members.stopped.add(address)
        began = now()
        assert await members.call() == working
        assert await members.call() == working
        assert now() - began < 0.25
        assert members.asked == [working, working]


@in_virtual_time
async def test_calls_share_one_greeting_and_a_member_that_answers_spares_the_others():
    async with fake_members(has_local=True) as members:
        await asyncio.gather(*(members.call() for _ in range(20)))
        await members.call()
        assert members.greeted == [LOCAL]


@in_virtual_time
async def test_a_local_member_that_is_found_later_is_greeted_too():
    async with fake_members() as members:
        await members.call()
        members.stopped.clear()
        members.delays[LOCAL] = SILENT
        assert await asyncio.wait_for(members.call(), 0.25) == SECOND


@in_virtual_time
async def test_a_slow_member_gets_the_call_that_the_faster_ones_fail():
    async with fake_members() as members:
        members.delays[FIRST] = 0.9
        members.cut_off.update(ADDRESSES[1:])
        assert await members.call() == FIRST
        assert members.asked == [*ADDRESSES[1:], FIRST]


@in_virtual_time
async def test_a_request_that_was_sent_keeps_its_whole_attempt():
    async with fake_members() as members:
        await members.call()
        members.delays[FIRST] = 1.9
        await members.call()
        assert members.asked == [FIRST, FIRST]


@in_virtual_time
async def test_members_that_are_all_silent_get_no_request_and_the_timeout_holds():
    async with fake_members() as members:
        members.delays = dict.fromkeys(ADDRESSES, SILENT)
        began = now()
        with pytest.raises(TimedOutError, match=f"{FIRST} did not answer within 2 s"):
            await members.call()
        assert now() - began == pytest.approx(10, abs=0.1)
        assert members.asked == []


@pytest.mark.parametrize("has_local", [False, True])
@in_virtual_time
async def test_the_call_after_a_cancelled_one_goes_to_another_member(has_local):
    async with fake_members(has_local=has_local) as members:
        usual = await members.call()
        members.delays[usual] = SILENT
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(members.call(), 0.1)
        assert await asyncio.wait_for(members.call(), 0.1) == SECOND


@in_virtual_time
async def test_a_cancelled_wait_for_a_lock_leaves_the_client_with_its_member():
    async with fake_members() as members:
        await members.call()
        members.delays[FIRST] = 1
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(members.sender.send(Wait([1], 2), 10), 0.5)
        assert await members.call() == FIRST


@pytest.mark.parametrize(("patience", "seconds"), [(FAIL_FAST, 1), (OUTLAST_RESTART, 10)])
@in_virtual_time
async def test_without_any_member_only_a_message_waits_for_its_timeout(patience, seconds):
    async with fake_members(addresses=[FIRST]) as members:
        members.stopped.add(FIRST)
        began = now()
        with pytest.raises(ShutdownError, match="refused") as caught:
            await members.call(patience=patience)
        assert caught.value.outcome is Outcome.DEFINITE
        assert now() - began == pytest.approx(seconds, abs=0.2)
