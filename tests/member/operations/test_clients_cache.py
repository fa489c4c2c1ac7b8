"""A member checks the operations of the cache that clients send, and applies each once."""

import pytest
from msgspec import msgpack

from rafthttp import ConfigError, Node
from rafthttp.features.cache.feature import CacheFeature
from rafthttp.features.cache.operations import UseCache, result_of
from rafthttp.http import ForwardRequest, Principal
from rafthttp.http.headers import Headers
from rafthttp.member.forwarding.format import decode_answers

INCREASE = ["increase", "default", 0, {"n": 1}, None, True]


async def send(node, operation, number):
    body = msgpack.encode((30.0, UseCache(msgpack.encode(operation), number, False)))
    return await node.handler.forward(
        ForwardRequest("call", Headers(()), body, Principal("c"), "c")
    )


async def test_a_repeated_change_gets_the_first_answer():
    async with Node() as node:
        number = (await node.open_session()).begin()
        for _ in range(2):
            (answer,) = decode_answers((await send(node, INCREASE, number)).body, 1)
            assert result_of(answer) == [1]
        assert await node.cache.get("n") == 1


async def test_an_error_after_a_change_is_not_reported_as_a_malformed_request(monkeypatch):
    def fail_afterwards(*_):
        raise ConfigError("after the change")

    monkeypatch.setattr(CacheFeature, "finish_change", fail_afterwards)
    async with Node() as node:
        number = (await node.open_session()).begin()
        with pytest.raises(ConfigError, match="after the change"):
            await send(node, INCREASE, number)


async def test_a_malformed_operation_is_refused_and_never_written():
    async with Node() as node:
        await node.cache.set("n", 0)
        session, written = await node.open_session(), node.raft.commit_index
        assert (await send(node, INCREASE, None)).status == 400
        for operation in (
            "text",
            ["unknown", "default", 0],
            [*INCREASE, "a field of a later release"],
            ["store", "", 0, {"n": b"b"}, None, True],
            ["store", "default", -1, {"n": b"b"}, None, True],
            ["store", "default", 0, {"n" * 1025: b"b"}, None, True],
            ["store", "default", 0, {"n": b""}, None, True],
            ["store", "default", 0, {"n": b"b"}, 2**63, True],
            ["delete", "default", 0, ["n"] * 10_001],
            ["hit", "default", 0, "n", 1, 1, 0, True],
        ):
            assert (await send(node, operation, session.begin())).status == 400, operation
        assert node.raft.commit_index == written
