"""A worker's requests share messages, and wait for the right state of its copy."""

import asyncio
from typing import Any, cast

import pytest

from rafthttp import Config, Outcome, RaftError
from rafthttp.host.copy.link_calls import LinkCalls
from rafthttp.host.protocol.link_format import Channel, LinkAnswer, ToMember, ToWorker


class Wire:
    """A transport that delivers each message byte by byte."""

    def __init__(self) -> None:
        self.sent: list[ToMember] = []
        self.is_closed = False
        self._member = Channel(ToMember, lambda message, _: self.sent.append(message))
        channel = Channel(ToWorker, lambda *_: None)
        channel.connection_made(cast("Any", self))
        self.calls = LinkCalls(channel, Config())

    def write(self, data: bytes) -> None:
        for byte in data:
            self._member.data_received(bytes([byte]))

    def is_closing(self) -> bool:
        return self.is_closed

    def get_write_buffer_size(self) -> int:
        return 0


async def test_a_lone_request_is_sent_at_once_and_further_ones_share_a_message() -> None:
    wire = Wire()
    wire.calls.read_index(5.0)
    assert wire.sent == [ToMember(reads=[(1, 5.0)])]
    for envelope in (b"a", b"b"):
        wire.calls.read_index(5.0)
        wire.calls.apply(envelope, 5.0)
    await asyncio.sleep(0)
    assert wire.sent[1:] == [ToMember(reads=[(2, 5.0)], applies=[(3, 5.0, b"a"), (4, 5.0, b"b")])]


async def test_a_read_is_served_only_from_the_epoch_that_the_leader_has_confirmed() -> None:
    calls = Wire().calls
    served, overtaken = calls.read_index(5.0), calls.read_index(5.0)
    calls.take_answers([LinkAnswer(1, 7, epoch=2, index=7), LinkAnswer(2, 9, epoch=2, index=9)])
    for epoch, index in [(0, 50), (1, 50), (2, 6)]:
        calls.release(epoch, index)
        assert not served.done()
    calls.release(2, 7)
    assert served.result() == 7
    calls.release(3, 100)
    with pytest.raises(RaftError) as raised:
        overtaken.result()
    assert raised.value.outcome is Outcome.DEFINITE


async def test_a_command_keeps_its_result_if_the_copy_does_not_catch_up() -> None:
    calls = Wire().calls
    command, read = calls.apply(b"a", 0.01), calls.read_index(0.01)
    calls.take_answers(
        [LinkAnswer(1, b"done", epoch=1, index=7), LinkAnswer(2, 7, epoch=1, index=7)]
    )
    assert await command == b"done"
    with pytest.raises(RaftError, match="did not catch up"):
        await read


async def test_a_command_that_was_never_written_fails_definitely() -> None:
    wire = Wire()
    futures = [wire.calls.apply(b"sent", 5.0), wire.calls.apply(b"queued", 5.0)]
    wire.is_closed = True
    await asyncio.sleep(0)
    wire.calls.give_up_member(RaftError, "the member has ended")
    outcomes = [cast("RaftError", future.exception()).outcome for future in futures]
    assert outcomes == [Outcome.UNKNOWN, Outcome.DEFINITE]
