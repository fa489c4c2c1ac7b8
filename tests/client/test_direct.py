"""Calls whose first attempt the caller makes itself, and what becomes of them if it fails."""

import asyncio
from contextlib import asynccontextmanager

import pytest
from fastapi import FastAPI

from harness.relays.losing import losing_relay
from harness.relays.server import RelayServer, connect
from harness.relays.server import relay as copy_both_ways
from harness.servers.in_process import address_of, loopback_listener, served
from harness.servers.streaming_clients import Tally, calling
from harness.servers.typed_nodes import TypedNodes
from harness.suite.sizes import some_quick
from harness.waiting import TIMEOUT_SECONDS, until
from rafthttp import AsyncClient, Client, Node, Outcome, ShutdownError, TimedOutError, query
from rafthttp.client import contacts, pool, sender, streams
from rafthttp.client.attempts import body_of
from rafthttp.client.connection import CallConnection
from rafthttp.http import Listener
from rafthttp.http.outgoing import requests

pytestmark = pytest.mark.parametrize("kind", [Client, AsyncClient])


class OtherTally(Tally):
    @query
    def get(self) -> int:
        return self.value


@asynccontextmanager
async def behind_relay(kind, *, has_second=False, timeout=60):
    """Yield a node, a relay to it, and a caller that has a session and a stream through it."""
    listener, front = loopback_listener(), loopback_listener()
    node = Node(Tally, address=address_of(listener))
    members = [address_of(front), *([node.address] if has_second else [])]
    async with (
        served(node.mount(FastAPI()), listener),
        losing_relay(front, node.address) as relay,
        calling(kind(members, timeout=timeout)) as caller,
    ):
        await node.call(Tally.get)
        await caller.call(Tally.add)
        await caller.use_stream()
        caller.handed_over = 0
        yield node, relay, caller


@pytest.mark.wide
async def test_callers_number_their_commands_in_one_session_on_both_paths(kind, monkeypatch):
    monkeypatch.setattr(streams, "CONNECTIONS_MAX", 3)
    async with behind_relay(kind) as (node, _, caller):
        values = await asyncio.gather(*(caller.call(Tally.add) for _ in range(100)))
        assert sorted(values) == list(range(2, 102))
        assert 0 < caller.handed_over < 100
        assert node.handler.client_streams.count <= 3
        assert caller.client.internals.get_background().sender.numbering.session.span == 0


@pytest.mark.slow
async def test_a_command_whose_answer_is_lost_keeps_its_number(kind):
    async with behind_relay(kind, has_second=True) as (node, relay, caller):
        relay.lose(1)
        assert await caller.call(Tally.add) == 2
        assert (relay.lost, caller.handed_over, node.state.value) == (1, 1, 2)


@pytest.mark.slow
async def test_a_silent_member_is_left_after_one_attempt(kind):
    async with behind_relay(kind, has_second=True) as (node, relay, caller):
        caller.client.internals.get_background().sender.first_attempt_seconds = 0.2
        relay.holds = True
        assert await caller.call(Tally.add) == 2
        assert await caller.call(Tally.add) == 3
        assert (relay.held, node.state.value) == (1, 3)


@pytest.mark.parametrize(
    "has_stream", some_quick([True, False], every=2), ids=["stream", "request"]
)
async def test_one_silent_connection_ends_all_idle_ones_to_its_address(
    kind, has_stream, monkeypatch
):
    monkeypatch.setattr(requests, "IDLE_SECONDS_MAX", 600)
    opened, silenced, swallowed = [], [], []

    async def serve(reader, writer):
        async def back(answers, client):
            while data := await answers.read(1 << 16):
                if writer in silenced:
                    swallowed.append(writer)
                else:
                    client.write(data)

        opened.append(writer)
        await copy_both_ways(
            (reader, writer), await connect(f"127.0.0.1:{listener.port}"), back=back
        )

    front, nat = loopback_listener(), RelayServer(serve)
    if not has_stream:
        monkeypatch.setattr(streams, "CONNECTIONS_MAX", 0)
    async with (
        Node(Tally, address="127.0.0.1:1") as node,
        Listener(node.handler, "127.0.0.1", 0) as listener,
        calling(kind([address := address_of(front)], timeout=60)) as caller,
    ):
        await nat.listen(front)
        try:
            own = caller.client.internals.get_background().sender
            await caller.call(Tally.add)
            while len(own._access.http._members[address].idle) < 2:
                await asyncio.gather(*(caller.call(Tally.get) for _ in range(8)))
            if has_stream:
                await caller.use_stream()
                await until(lambda: own._access.streams._demands[address].opening.done())
            own.first_attempt_seconds = 0.1
            silenced.extend(opened)
            assert await caller.call(Tally.add) == 2
            assert len(set(swallowed)) <= 1
        finally:
            await nat.close()


@pytest.mark.slow
async def test_the_first_attempt_alone_makes_the_outcome_unknown(kind):
    async with behind_relay(kind) as (node, relay, caller):
        own = caller.client.internals.get_background().sender
        own.timeout = own.first_attempt_seconds = 0.1
        relay.holds = True
        with pytest.raises(TimedOutError, match="may still be applied") as caught:
            await caller.call(Tally.add)
        assert caught.value.outcome is Outcome.UNKNOWN
        await until(lambda: (relay.held, node.state.value) == (1, 2))


@pytest.mark.slow
async def test_a_stream_that_has_ended_while_idle_leaves_the_outcome_definite(kind, monkeypatch):
    monkeypatch.setattr(pool, "_SWEEP_SECONDS", 600)
    listener = loopback_listener()
    node = Node(Tally, address=address_of(listener))
    async with calling(kind([node.address])) as caller:
        async with served(node.mount(FastAPI()), listener):
            await caller.call(Tally.add)
            await caller.use_stream()
        assert len(caller.pool(node.address))
        caller.client.internals.get_background().sender.timeout = 0.1
        with pytest.raises(TimedOutError, match="nothing was done") as caught:
            await caller.call(Tally.add)
    assert caught.value.outcome is Outcome.DEFINITE


@pytest.mark.slow
async def test_close_ends_a_call_on_a_stream(kind, monkeypatch):
    monkeypatch.setattr(sender, "_ATTEMPT_SECONDS", 600)
    async with behind_relay(kind, timeout=1200) as (_, relay, caller):
        relay.holds = True
        waiting = asyncio.create_task(caller.call(Tally.add))
        await until(lambda: relay.held)
        await caller.close()
        with pytest.raises(ShutdownError, match="may still be applied") as caught:
            await waiting
        assert (caught.value.outcome, caller.handed_over) == (Outcome.UNKNOWN, 0)


@pytest.mark.slow
async def test_a_member_that_knows_neither_session_nor_class_gets_both(kind):
    async with behind_relay(kind) as (node, _, caller):
        await node.stop()
        await node.start()
        await caller.use_stream()
        assert await caller.call(OtherTally.get) == 0
        assert await caller.call(Tally.add) == 1


@pytest.mark.wide
async def test_a_stale_query_needs_no_quorum_and_a_command_is_refused(kind, tmp_path, monkeypatch):
    monkeypatch.setenv("RAFTHTTP_SECRET_FILE", str(tmp_path / "secret"))
    async with TypedNodes(tmp_path, Tally) as nodes:
        last, *others = nodes.running.values()
        await last.call(Tally.add)
        await until(lambda: last.state.value == 1)
        await asyncio.gather(*(node.stop() for node in others))
        async with calling(kind([last.address])) as caller:
            await caller.use_stream()
            assert await caller.call_stale(Tally.get) == 1
            with pytest.raises(TypeError, match=r"Tally.add\(\) is a command"):
                await caller.call_stale(Tally.add)


@pytest.mark.slow
async def test_a_first_command_does_not_wait_for_a_member_that_only_accepts(kind, monkeypatch):
    monkeypatch.setattr(sender, "_ATTEMPT_SECONDS", 600)
    monkeypatch.setattr(contacts, "HEAD_START_SECONDS", 0.01)
    listener = loopback_listener()
    node = Node(Tally, address=address_of(listener))
    with loopback_listener() as silent:
        silent.listen()
        client = kind([address_of(silent), node.address], timeout=1200)
        async with served(node.mount(FastAPI()), listener), calling(client) as caller:
            await node.call(Tally.get)
            monkeypatch.setattr(sender, "body_of", lambda request, *_: body_of(request, 10))
            assert await asyncio.wait_for(caller.call(Tally.add), TIMEOUT_SECONDS) == 1


@pytest.mark.slow
async def test_an_interrupted_first_attempt_turns_the_client_to_another_member(kind, monkeypatch):
    class TimeLimit(BaseException):
        pass

    def interrupt(*_):
        raise TimeLimit

    async with behind_relay(kind, has_second=True) as (node, _, caller):
        with monkeypatch.context() as patch:
            patch.setattr(CallConnection, "_read_answer", interrupt)
            with pytest.raises(TimeLimit):
                await caller.call(Tally.get)
        assert await caller.call(Tally.get) == 1
        assert caller.client.internals.get_background().sender._order.first() == node.address
