"""A member keeps an answer back that is too large for the full link of its client."""

import pytest
from msgspec import msgpack, structs

from harness.servers.streaming_clients import Tally
from rafthttp import Node
from rafthttp.client.feature_call import SendableUse
from rafthttp.client.invocation import Invocation
from rafthttp.features.cache.requests import CacheRequests
from rafthttp.http import ForwardRequest, Principal
from rafthttp.http.headers import Headers
from rafthttp.member.operations.client_format import ANSWER_TOO_LARGE

pytestmark = pytest.mark.slow

SIZE = 5000
CACHE = CacheRequests.of("default", None)

READS = {
    "query": lambda: Invocation(Tally.echo, (b"x", SIZE), {}, None),
    "stale query": lambda: Invocation(Tally.echo, (b"x", SIZE), {}, None, is_stale=True),
    "cache": lambda: SendableUse(CACHE.get_many(["page"], False)),
}


async def ask(node, call, answer_bytes_max):
    request = structs.replace(call.request(is_described=True), answer_bytes_max=answer_bytes_max)
    body = msgpack.encode((60.0, request))
    return await node.handler.forward(
        ForwardRequest("call", Headers(()), body, Principal("a"), "a")
    )


@pytest.mark.parametrize("kind", READS)
async def test_only_an_answer_above_the_limit_is_kept_back(kind):
    async with Node(Tally, timeout=60) as node:
        await node.cache.set("page", bytes(SIZE))
        await node.call(Tally.add)
        answer = await ask(node, READS[kind](), None)
        assert len(answer.body) > SIZE
        assert (await ask(node, READS[kind](), len(answer.body))).status == 200
        refusal = await ask(node, READS[kind](), len(answer.body) - 1)
        assert (refusal.status, refusal.body) == (ANSWER_TOO_LARGE, b"")


async def test_the_answer_of_a_command_is_never_kept_back():
    async with Node(Tally, timeout=60) as node:
        call = Invocation(Tally.add_and_return, (SIZE,), {}, None)
        call.request_id = (await node.open_session()).begin()
        answer = await ask(node, call, 10)
        assert (answer.status, node.state.value) == (200, 1)
        assert len(answer.body) > SIZE
