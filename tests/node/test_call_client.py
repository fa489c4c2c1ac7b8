"""The calling side of call streams: whose answer a caller gets, and what a failure means."""

from __future__ import annotations

import asyncio
import socket
from contextlib import closing

import pytest

from harness.servers.call_streams import SECRET, listening, member
from harness.servers.endpoints import RecordingReceiver
from harness.servers.ports import free_ports
from harness.waiting import until
from rafthttp.http import ForwardResponse
from rafthttp.http import handler as handler_module
from rafthttp.http.call_frames import frame
from rafthttp.http.client import IDLE_CONNECTIONS_MAX
from rafthttp.node import call_client
from rafthttp.raft.errors import ForwardError, Outcome


async def outcome_of(call: asyncio.Future[ForwardResponse], text: str) -> Outcome:
    with pytest.raises(ForwardError, match=text) as caught:
        await call
    return caught.value.outcome


async def test_a_slow_command_does_not_delay_a_read() -> None:
    async with listening() as pair:
        slow = await pair.slow_call()
        assert (await pair.call(b"read", op="read_index")).body == b"read"
        pair.released.set()
        assert (await slow).body == b"slow"


@pytest.mark.parametrize("iterations", range(7))
async def test_nobody_gets_the_answer_to_a_cancelled_call(iterations: int) -> None:
    async with listening() as pair:
        await pair.call(b"first")
        cancelled = pair.call(b"cancelled")
        for _ in range(iterations):
            await asyncio.sleep(0)
        cancelled.cancel()
        await asyncio.sleep(0)
        for body in (b"a", b"b"):
            assert (await pair.call(body)).body == body
        await until(lambda: len(pair.accepted) == 1, "no stream is left behind")


async def test_nobody_gets_an_answer_that_comes_after_its_timeout() -> None:
    async with listening() as pair:
        await pair.call(b"first")
        assert await outcome_of(pair.call(b"slow", 0.01), "timeout") is Outcome.UNKNOWN
        pair.released.set()
        assert (await pair.call(b"next")).body == b"next"
        assert pair.received == [b"first", b"slow", b"next"]


async def test_a_failed_dial_is_definite() -> None:
    async with listening() as pair:
        with socket.create_server(("127.0.0.1", 0)) as silent:
            for pair.port in (*free_ports(1), silent.getsockname()[1]):
                assert await outcome_of(pair.call(b"a", 0.05), "could not") is Outcome.DEFINITE


async def test_a_call_whose_stream_breaks_is_unknown_and_not_sent_again() -> None:
    async with listening() as pair:
        await pair.call(b"first")
        slow = await pair.slow_call()
        pair.accepted[0].abort()
        assert await outcome_of(slow, "no answer") is Outcome.UNKNOWN
        await pair.call(b"next")
        assert pair.received == [b"first", b"slow", b"next"]


@pytest.mark.parametrize("fate", ["alive", "closed", "closing", "silent"])
async def test_an_idle_stream_fails_no_call(fate: str, monkeypatch: pytest.MonkeyPatch) -> None:
    async with listening() as pair:
        await pair.call(b"first")
        if fate == "silent":
            monkeypatch.setattr(call_client, "PING_SECONDS_MAX", 0.01)
            pair.accepted[0].pause_reading()
        elif fate != "alive":
            pair.accepted[0].abort()
        if fate == "closed":
            await until(lambda: pair.streams[0].is_closing)
        else:
            monkeypatch.setattr(call_client, "FRESH_SECONDS", 0)
        assert (await pair.call(b"next")).body == b"next"
        assert pair.received == [b"first", b"next"]
        assert len(pair.streams) == (1 if fate == "alive" else 2)


async def test_an_answer_that_is_too_large_ends_the_stream() -> None:
    async with listening() as pair:
        call = pair.calls.call(pair.address, "apply", bytes(101), 30, 100)
        assert await outcome_of(call, "more than 100 bytes") is Outcome.UNKNOWN
        assert (await pair.call(b"next")).body == b"next"


async def test_few_streams_are_kept_and_only_to_the_latest_leader() -> None:
    async with listening() as pair, listening() as other:
        calls = [pair.call(b"slow") for _ in range(IDLE_CONNECTIONS_MAX + 3)]
        await until(lambda: len(pair.received) == len(calls))
        pair.released.set()
        await asyncio.gather(*calls)
        await until(lambda: len(pair.accepted) == IDLE_CONNECTIONS_MAX)
        pair.port = other.port
        await pair.call(b"next")
        assert other.received == [b"next"]
        await until(lambda: not pair.accepted)


async def test_a_call_goes_to_its_own_address_when_the_leader_changes() -> None:
    async with listening() as pair, listening() as other:
        slow = await pair.slow_call()
        pair.port = other.port
        await pair.call(b"a")
        pair.released.set()
        await slow
        await pair.call(b"b")
        assert other.received == [b"a", b"b"]


async def test_bytes_behind_an_answer_end_the_stream() -> None:
    async with listening() as pair:
        slow = await pair.slow_call()
        pair.accepted[0].write(frame(200, b"answer") + b"\0")
        assert (await slow).body == b"answer"
        assert pair.streams[0].is_closing


async def test_closing_ends_the_calls_under_way() -> None:
    async with listening() as pair:
        slow, dialling = await pair.slow_call(), pair.call(b"a")
        pair.calls.close()
        assert await outcome_of(slow, "shutting down") is Outcome.UNKNOWN
        assert await outcome_of(dialling, "closed") is Outcome.DEFINITE


async def test_a_leader_with_another_secret_gets_no_call() -> None:
    async with listening() as pair:
        await pair.layer.introduce(pair.address, 30)
        pair.leader.identity = member("n1", SECRET[::-1]).identity
        assert await outcome_of(pair.call(b"a"), "signature") is Outcome.DEFINITE


async def test_an_earlier_version_gets_requests_and_no_frame_until_it_is_upgraded(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async with listening() as pair:
        with monkeypatch.context() as earlier:
            earlier.setattr(handler_module, "QUERY", "unknown")
            first = pair.call(b"a")
            with closing(await pair.leader.accept()) as stream:
                raft_stream = RecordingReceiver(stream)
                await raft_stream.until_ended()
            assert raft_stream.data == b""
            assert [(await first).body, (await pair.call(b"b")).body] == [b"a", b"b"]
        assert not pair.streams
        pair.calls._requests_until -= call_client.REQUESTS_SECONDS
        await pair.call(b"c")
        assert len(pair.streams) == 1
