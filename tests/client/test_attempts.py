"""Calls that a client must not repeat for long: those with a wrong key, and slow queries."""

import asyncio
import time

import pytest
from fastapi import FastAPI

from harness.relays.losing import losing_relay
from harness.servers.in_process import address_of, loopback_listener, served
from harness.servers.streaming_clients import Tally, calling
from rafthttp import AsyncClient, Node, Outcome, TimedOutError
from rafthttp.client.attempts import WrongKeyError
from rafthttp.client.invocation import Invocation
from rafthttp.client.order import NoMemberError
from rafthttp.client.sender import Sender
from rafthttp.client.settings import ClientSettings
from rafthttp.http.security.roles import Role, role_key
from rafthttp.http.security.secret_files import new_secret, write_secret
from rafthttp.member.operations.client_format import Invoke, Open
from rafthttp.raft.errors import ForwardError

MEMBERS = [f"127.0.0.1:{port}" for port in range(1, 6)]
FOR_EVER = 3000
"""Longer than a test may take."""


@pytest.fixture
def key_file(tmp_path):
    """A client key of a secret that no member has."""
    path = tmp_path / "key"
    path.touch(0o600)
    path.write_text(role_key("0123456789abcdef" * 2, Role.CLIENT))
    return path


def sender_with(key_file, request):
    sender = Sender(ClientSettings(MEMBERS, key_file, None, "/raft", None, FOR_EVER))
    sender._send_once = request
    return sender


@pytest.mark.slow
async def test_a_wrong_key_ends_a_command_a_query_and_a_lock_at_once(key_file):
    listener = loopback_listener()
    node = Node(Tally, address=address_of(listener))
    async with (
        served(node.mount(FastAPI()), listener),
        AsyncClient([node.address], key_file=key_file, timeout=FOR_EVER) as client,
    ):
        lock = client.lock("a", ttl=FOR_EVER)
        for call in (
            lambda: client.call(Tally.add),
            lambda: client.call(Tally.get),
            lock.__aenter__,
        ):
            with pytest.raises(TimedOutError, match="does not accept the key from") as caught:
                await call()
            assert caught.value.outcome is Outcome.DEFINITE


@pytest.mark.slow
async def test_a_new_secret_counts_once_the_member_has_read_it(tmp_path):
    listener, path, old = loopback_listener(), tmp_path / "secret", new_secret()
    write_secret(path, old)
    node = Node(Tally, address=address_of(listener), secret_file=path)
    async with served(node.mount(FastAPI()), listener):
        path.write_text(f"{new_secret()}\n{old}\n")
        async with AsyncClient([node.address], key_file=path, timeout=FOR_EVER) as client:
            await client.call(Tally.add)
        assert await node.call(Tally.get) == 1


async def test_a_lock_is_released_once_the_key_is_accepted_again(monkeypatch):
    listener, refused = loopback_listener(), []
    node = Node(Tally, address=address_of(listener))
    async with served(node.mount(FastAPI()), listener), AsyncClient([node.address]) as client:
        async with client.lock("a", ttl=FOR_EVER):
            sender = client.internals.get_background().sender
            request = sender._send_once

            async def refuse_twice(*args):
                if len(refused) < 2:
                    refused.append(args)
                    raise WrongKeyError("no", outcome=Outcome.DEFINITE)
                return await request(*args)

            monkeypatch.setattr(sender, "_send_once", refuse_twice)
        async with node.lock("a", timeout=30):
            assert len(refused) == 2


@pytest.mark.slow
async def test_a_wrong_key_is_named_if_the_member_of_this_host_is_down(tmp_path):
    listener, path = loopback_listener(), tmp_path / "secret"
    write_secret(path, new_secret())
    other = Node(Tally, address=address_of(listener))
    members = [MEMBERS[0], address_of(listener), f"localhost:{listener.getsockname()[1]}"]
    own = Node(Tally, address=members[0], members=members, data_dir=tmp_path, secret_file=path)
    async with (
        served(other.mount(FastAPI()), listener),
        AsyncClient(own, timeout=FOR_EVER) as client,
    ):
        with pytest.raises(TimedOutError, match=r"^the members refuse this client's key"):
            await client.call(Tally.add)


@pytest.mark.parametrize(
    ("errors", "is_refused"),
    [
        ([WrongKeyError] * 3 + [ForwardError] * 2, True),
        ([WrongKeyError] + [NoMemberError] * 4, False),
        ([WrongKeyError] * 2 + [ForwardError] * 3, False),
        ([WrongKeyError] * 4, False),
        ([NoMemberError] * 5, False),
    ],
    ids=["most refuse", "the others are down", "few refuse", "the last accepts", "all are down"],
)
async def test_a_key_counts_as_wrong_only_after_a_whole_round(key_file, errors, is_refused):
    left = list(errors)

    async def request(*_):
        if left:
            raise left.pop(0)("no", outcome=Outcome.DEFINITE)
        return b"done"

    sending = sender_with(key_file, request).send(Open(), FOR_EVER)
    if is_refused:
        with pytest.raises(TimedOutError, match="refuse this client's key, and nothing was done"):
            await sending
    else:
        assert await sending == b"done"
    assert not left


@pytest.mark.parametrize("frozen", [(), MEMBERS[1:3]], ids=["all well", "two frozen"])
async def test_a_slow_query_goes_to_one_more_member_which_gets_all_the_time(key_file, frozen):
    ran_at = []

    async def request(address, request, seconds):
        is_query = isinstance(request, Invoke)
        ran_at.extend([address] * is_query)
        if address in frozen or (is_query and seconds < 60):
            raise ForwardError("no answer") from TimeoutError()
        return b"done"

    call = Invocation(Tally.get, (), {}, None)
    sender = sender_with(key_file, request)
    assert await sender.send_call(call, time.monotonic() + FOR_EVER) == b"done"
    assert ran_at == [MEMBERS[0], MEMBERS[1 + len(frozen)]]


@pytest.mark.slow
@pytest.mark.parametrize("has_stream", [True, False], ids=["stream", "request"])
async def test_a_query_without_an_answer_is_known_as_such_on_real_connections(has_stream):
    listener, front = loopback_listener(), loopback_listener()
    node = Node(Tally, address=address_of(listener))
    async with (
        served(node.mount(FastAPI()), listener),
        losing_relay(front, node.address) as relay,
        calling(AsyncClient([address_of(front), node.address], timeout=FOR_EVER)) as caller,
    ):
        await node.call(Tally.add)
        await (caller.use_stream() if has_stream else caller.call(Tally.get))
        sender, given = caller.client.internals.get_background().sender, []
        request = sender._send_once

        def record(address, asked, seconds):
            if address == node.address:
                given.append((isinstance(asked, Invoke), seconds > 60))
                seconds = 60
            return request(address, asked, seconds)

        sender._send_once, sender.first_attempt_seconds, relay.holds = record, 0.2, True
        assert await asyncio.wait_for(caller.call(Tally.get), 120) == 1
        assert given == [(False, False), (True, True)]
