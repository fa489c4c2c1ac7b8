"""A client gives its member the time of the whole call to pass a large command on."""

import pytest

from harness.waiting import until
from rafthttp import AsyncClient, Node
from rafthttp.client.order import LOCAL
from rafthttp.http.outgoing.attempt_limit import LARGE_COMMAND_BYTES, AttemptLimit
from rafthttp.member.forwarding.command_batch import CommandBatch
from rafthttp.member.forwarding.proposer import Proposer

pytestmark = pytest.mark.slow


async def test_the_leader_gives_a_command_the_time_of_its_whole_call(monkeypatch):
    timeouts = {}
    apply = Proposer.apply
    send = CommandBatch.send

    def record(proposer, raft, data, timeout):
        timeouts[len(data) > LARGE_COMMAND_BYTES] = timeout
        return apply(proposer, raft, data, timeout)

    def record_small(batch, command, timeout, call_seconds):
        timeouts[len(command.data) > LARGE_COMMAND_BYTES] = call_seconds
        return send(batch, command, timeout, call_seconds)

    async with Node() as node, AsyncClient(node, timeout=3000) as client:
        await client.cache.set("key", b"")
        client.internals.get_background().sender.first_attempt_seconds = 100
        monkeypatch.setattr(Proposer, "apply", record)
        monkeypatch.setattr(CommandBatch, "send", record_small)
        await client.cache.set("key", bytes(100))
        await client.cache.set("key", bytes(LARGE_COMMAND_BYTES))
    assert 2900 < timeouts[False] < 3000
    assert 2900 < timeouts[True] < 3000


async def test_a_member_with_a_quorum_earns_the_time_of_another_attempt():
    now = 0
    limit = AttemptLimit(10, lambda: now)
    limit.start(2, LARGE_COMMAND_BYTES)
    now = 1
    async with Node() as node, AsyncClient(node) as client:
        await client.cache.set("key", b"")
        background = client.internals.get_background()
        background.post(lambda: background.sender.check_member(LOCAL, limit))
        await until(lambda: limit.prolonged_until == 3, "the member has answered")
