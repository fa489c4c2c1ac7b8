"""Each way to a member tells it the sender's release, in a form that the previous one ignores."""

import socket
import sys
from types import SimpleNamespace

import pytest
from msgspec import msgpack
from starlette.applications import Starlette
from starlette.responses import Response
from starlette.routing import Route

from harness.releases.library import PREVIOUS, build
from harness.servers.in_process import address_of, loopback_listener, served
from harness.servers.streaming_clients import Tally, calling
from harness.waiting import TIMEOUT_SECONDS
from rafthttp import AsyncClient, Node
from rafthttp.host.greeting import connect_feature
from rafthttp.host.place.reads_dir import Claim
from rafthttp.host.protocol.client_frames import ClientHello
from rafthttp.host.protocol.messages import FEATURE, Hello
from rafthttp.http import Administrator, Listener, dial_tcp, new_secret, write_secret
from rafthttp.http.security.access import allow_everybody
from rafthttp.kv.client import KVClient
from rafthttp.support.frames import read_frame
from rafthttp.version import VERSION

READER = """
import sys
from msgspec import msgpack
from rafthttp.host.place.reads_dir import Claim
from rafthttp.host.protocol.client_frames import ClientHello
from rafthttp.host.protocol.messages import Hello

client, worker, claim = map(bytes.fromhex, sys.argv[1:])
print(msgpack.decode(client, type=ClientHello).name)
print(msgpack.decode(worker, type=Hello).pid)
print(msgpack.decode(claim, type=Claim).cluster_id)
"""


async def test_requests_and_streams_have_the_release(tmp_path, monkeypatch):
    seen = set()

    async def authorize(peer):
        seen.add(("Upgrade" in peer.headers, peer.headers.get("User-Agent")))
        return await allow_everybody(peer)

    secret, secret_file = new_secret(), tmp_path / "secret"
    write_secret(secret_file, secret)
    monkeypatch.setenv("RAFTHTTP_SECRET_FILE", str(secret_file))
    node = Node(Tally, address="127.0.0.1:1", authorize=authorize)
    async with node, Listener(node.handler, "127.0.0.1", 0) as listener:
        address = f"127.0.0.1:{listener.port}"
        async with Administrator([secret], dial_tcp()) as administrator:
            await administrator.overview(address, TIMEOUT_SECONDS)
        assert seen == {(False, f"raft-http/{VERSION}")}
        seen.clear()
        async with calling(AsyncClient(address)) as caller:
            await caller.use_stream()
    assert seen == {(is_stream, f"raft-http/{VERSION}") for is_stream in (False, True)}


@pytest.mark.skipif(sys.platform == "win32", reason="Windows has no local socket")
def test_a_connection_to_a_feature_has_the_release():
    ours, members = socket.socketpair()
    place = SimpleNamespace(connect=lambda _: ours)
    with members, connect_feature(lambda: place, ClientHello("ann"), "cache"):
        assert members.recv(1) == FEATURE
        _, hello = read_frame(members, tuple[str, ClientHello])
    assert hello.version == VERSION


@pytest.mark.parametrize("is_guest", [False, True])
def test_the_greeting_of_a_worker_has_the_release(is_guest):
    hello = Node(Tally).process.host.hello(has_copy=False, is_guest=is_guest)
    assert msgpack.decode(msgpack.encode(hello), type=Hello).version == VERSION


@pytest.mark.slow
def test_the_previous_release_reads_greetings_with_a_release(tmp_path):
    greetings = (
        ClientHello("ann", version=VERSION),
        Hello(7, 0.0, b"", None, False, version=VERSION),
        Claim(b"nonce", "cluster", "", version=VERSION),
    )
    (tmp_path / "reader.py").write_text(READER)
    previous = build(PREVIOUS)
    encoded = [msgpack.encode(greeting).hex() for greeting in greetings]
    output = previous.run(previous.environment(tmp_path, tmp_path), "reader", *encoded)
    assert output.split() == ["ann", "7", "cluster"]


@pytest.mark.slow
async def test_a_client_of_the_key_value_service_says_its_release():
    agents = []

    async def answer(request):
        agents.append(request.headers["User-Agent"])
        return Response(b"value")

    listener = loopback_listener()
    url = f"http://{address_of(listener)}"
    app = Starlette(routes=[Route("/kv/key", answer)])
    async with served(app, listener), KVClient([url]) as client:
        assert await client.get("key") == b"value"
    assert agents == [f"raft-http/{VERSION}"]
