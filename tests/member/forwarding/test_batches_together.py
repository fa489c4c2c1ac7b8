"""A follower begins the commands of a batch without a task for each, and keeps none of them."""

import asyncio
from contextlib import asynccontextmanager

import pytest

from rafthttp import Leader, Outcome, OverloadedError, ServerAddress, ServerID
from rafthttp.http import ForwardResponse
from rafthttp.member.forwarding.batches import Forwarder
from rafthttp.member.forwarding.format import decode_commands, encode_answers

LEADER = Leader(ServerID("n2"), ServerAddress("127.0.0.1:2"))
COMMANDS = [b"first", b"other"]


@asynccontextmanager
async def forwarding():
    """Yield a function that begins a command, with room for ten bytes, and the sent requests."""
    requests = []

    async def echo(_leader, body, *_):
        requests.append([data for data, _ in decode_commands(body)])
        return ForwardResponse(200, encode_answers(requests[-1]))

    forwarder = Forwarder(echo, pending_bytes_max=10)
    try:
        yield (lambda data: forwarder.begin(LEADER, data, 60, 60)), requests
    finally:
        await forwarder.close()


async def test_a_command_that_does_not_fit_is_refused_and_the_others_share_a_request():
    async with forwarding() as (begin, requests):
        first = begin(b"a")
        with pytest.raises(OverloadedError) as caught:
            begin(bytes(10))
        assert await asyncio.gather(first, begin(b"c")) == [b"a", b"c"]
    assert caught.value.outcome is Outcome.DEFINITE
    assert requests == [[b"a", b"c"]]


async def test_an_answered_batch_makes_room_for_the_next_one():
    async with forwarding() as (begin, _):
        assert await asyncio.gather(*map(begin, COMMANDS)) == COMMANDS
        assert await asyncio.gather(*map(begin, COMMANDS)) == COMMANDS


async def test_a_batch_that_is_given_up_makes_room_for_the_next_one():
    async with forwarding() as (begin, _):
        futures = list(map(begin, COMMANDS))
        for future in futures:
            future.cancel()
        await asyncio.wait(futures)
        assert await asyncio.gather(*map(begin, COMMANDS)) == COMMANDS
