"""`Gate` lets a command through only to parts that run on the caller's event loop."""

import asyncio
from types import SimpleNamespace

import pytest

from rafthttp.member.gate import Gate
from rafthttp.raft.errors import ShutdownError, UnknownLeaderError

COMMAND = (b"entry", 1.0, "key", None)


def make_gate(loop, applied):
    async def apply(*command):
        applied.append(command)
        return "answer"

    gate = Gate(lambda: ShutdownError("refused"))
    gate.serving = SimpleNamespace(loop=loop, requests=SimpleNamespace(apply=apply))
    return gate


async def test_a_command_reaches_the_parts_until_they_stop():
    applied = []
    gate = make_gate(asyncio.get_running_loop(), applied)
    assert await gate.replicate(*COMMAND) == "answer"
    gate.serving = None
    with pytest.raises(ShutdownError, match="refused"):
        await gate.replicate(*COMMAND)
    assert applied == [COMMAND]


async def test_a_command_from_another_event_loop_is_refused():
    applied = []
    with pytest.raises(ShutdownError, match="refused"):
        await make_gate(object(), applied).replicate(*COMMAND)
    assert applied == []


async def test_a_start_up_refuses_only_what_needs_the_other_members():
    def refuse(_):
        raise UnknownLeaderError("the port is closed")

    gate = make_gate(asyncio.get_running_loop(), [])
    gate.begin_start_up(refuse)
    assert gate.for_call() is gate.serving
    with pytest.raises(UnknownLeaderError, match="the port is closed"):
        await gate.replicate(*COMMAND)
