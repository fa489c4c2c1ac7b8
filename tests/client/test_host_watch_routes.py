"""On each route, a client repeats a call at once when knocks fail, and knows the call's outcome."""

import asyncio
import socket
from contextlib import asynccontextmanager
from unittest.mock import AsyncMock, patch

import pytest

from harness.relays.losing import losing_relay
from harness.servers.streaming_clients import Tally
from harness.servers.typed_nodes import TypedNodes
from harness.waiting import until
from rafthttp import AsyncClient, Outcome
from rafthttp.client import host_watch, knocks, sender, streams
from rafthttp.member.operations.client_format import Open

pytestmark = pytest.mark.wide

NEVER_SECONDS = 50


@pytest.fixture(params=["stream", "request"])
def has_stream(request, monkeypatch, tmp_path):
    """Choose the route. Only a failed knock ends an attempt in the time of a test."""
    monkeypatch.setenv("RAFTHTTP_SECRET_FILE", str(tmp_path / "secret"))
    monkeypatch.setattr(host_watch, "QUIET_SECONDS", 0.05)
    monkeypatch.setattr(host_watch, "_GONE_SECONDS", NEVER_SECONDS)
    monkeypatch.setattr(sender, "_ATTEMPT_SECONDS", NEVER_SECONDS)
    monkeypatch.setattr(streams, "REQUESTS_MIN", 1 if request.param == "stream" else 1000)
    return request.param == "stream"


@asynccontextmanager
async def client_of_vanished_host(directory, has_stream):
    """Yield a client whose first member gets requests, but whose answers no longer arrive."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        address = f"127.0.0.1:{listener.getsockname()[1]}"
        async with TypedNodes(directory, Tally) as nodes:
            leader = nodes.running[nodes.leader].address
            async with (
                losing_relay(listener, leader) as relay,
                AsyncClient([address, leader], timeout=2 * NEVER_SECONDS) as client,
            ):
                assert await client.call(Tally.add) == 1
                background = client.internals.get_background()
                await until(lambda: bool(background.sender._pools[address]) == has_stream)
                relay.holds = True
                # The host vanishes with its first answer, however long the cluster takes for that.
                answers = AsyncMock(side_effect=lambda *_, **__: not relay.held)
                with patch.object(knocks, "host_answers", answers):
                    yield client, address, relay


async def test_a_command_whose_answer_is_lost_is_applied_once(tmp_path, has_stream):
    async with client_of_vanished_host(tmp_path, has_stream) as (client, _, relay):
        async with asyncio.timeout(NEVER_SECONDS / 2):
            assert await client.call(Tally.add) == 2
        assert await client.call(Tally.add) == 3
        assert relay.held == 1


async def test_an_attempt_under_way_is_unknown_and_the_next_is_definite(tmp_path, has_stream):
    async with client_of_vanished_host(tmp_path, has_stream) as (client, address, _):
        background = client.internals.get_background()
        for outcome in (Outcome.UNKNOWN, Outcome.DEFINITE):
            error = await background.run_on_loop(
                lambda sender: sender.try_member(address, Open(), NEVER_SECONDS)
            )
            assert str(error) == f"the host of {address} has stopped answering"
            assert error.outcome is outcome
