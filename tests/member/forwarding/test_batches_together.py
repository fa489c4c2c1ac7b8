"""A follower forwards a batch of its clients' commands as it would forward each of them alone."""

import asyncio
from contextlib import asynccontextmanager
from types import SimpleNamespace

from rafthttp import Leader, Outcome, OverloadedError, ServerAddress, ServerID
from rafthttp.http import ForwardResponse
from rafthttp.member.forwarding.batches import Forwarder
from rafthttp.member.forwarding.format import decode_commands, encode_answers
from rafthttp.member.forwarding.requests import LeaderClient
from rafthttp.raft.errors import NotLeaderError, UnknownLeaderError
from rafthttp.raft.types import State

FORMER = Leader(ServerID("n1"), ServerAddress("127.0.0.1:1"))
LEADER = Leader(ServerID("n2"), ServerAddress("127.0.0.1:2"))
WITHOUT_LEADER = SimpleNamespace(id="n3", state=State.FOLLOWER, leader_with_id=lambda: None)


async def echo_if_leader(asked, body, *_):
    commands = [data for data, _ in decode_commands(body)]
    if asked == LEADER:
        return ForwardResponse(200, encode_answers(commands))
    refusal = NotLeaderError("another server leads", leader=LEADER)
    return ForwardResponse(200, encode_answers([refusal] * len(commands)))


@asynccontextmanager
async def forwarding(pending_bytes_max):
    forwarder = Forwarder(echo_if_leader, pending_bytes_max=pending_bytes_max)
    try:
        yield forwarder
    finally:
        await forwarder.close()


@asynccontextmanager
async def leader_client(found_leader):
    client = LeaderClient(
        None, lambda leader: leader.address, pending_bytes_max=9, applies_once=True
    )
    client._found_leader = found_leader
    async with forwarding(100) as client._forwarder:
        yield client


async def test_a_command_that_does_not_fit_is_refused_in_its_place():
    async with forwarding(10) as forwarder:
        first, second, third = await forwarder.apply_all(LEADER, [b"a", bytes(10), b"c"], 60, 60)
    assert (first, third) == (b"a", b"c")
    assert isinstance(second, OverloadedError)
    assert second.outcome is Outcome.DEFINITE


async def test_an_answered_batch_makes_room_for_the_next_one():
    commands = [b"first", b"other"]
    async with forwarding(10) as forwarder:
        assert await forwarder.apply_all(LEADER, commands, 60, 60) == commands
        assert await forwarder.apply_all(LEADER, commands, 60, 60) == commands


async def test_a_batch_that_is_given_up_makes_room_for_the_next_one():
    commands = [b"first", b"other"]
    async with forwarding(10) as forwarder:
        batch = asyncio.ensure_future(forwarder.apply_all(LEADER, commands, 60, 60))
        await asyncio.sleep(0)
        assert batch.cancel()
        await asyncio.wait([batch])
        assert await forwarder.apply_all(LEADER, commands, 60, 60) == commands


async def test_the_next_batch_goes_to_the_leader_that_a_refusal_has_named():
    commands = [b"a", b"b"]
    async with leader_client(FORMER) as client:
        refusals = await client.forward_all(WITHOUT_LEADER, commands, 60, 60)
        assert [refusal.leader for refusal in refusals] == [LEADER, LEADER]
        assert await client.forward_all(WITHOUT_LEADER, commands, 60, 60) == commands


async def test_without_a_leader_each_command_gets_a_definite_error():
    async with leader_client(None) as client:
        errors = await client.forward_all(WITHOUT_LEADER, [b"a", b"b"], 60, 60)
    assert [type(error) for error in errors] == [UnknownLeaderError] * 2
    assert [error.outcome for error in errors] == [Outcome.DEFINITE] * 2
