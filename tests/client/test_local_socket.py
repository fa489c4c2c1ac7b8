"""The frames of a client on the local socket, against the member's own side."""

import asyncio
import socket
from contextlib import asynccontextmanager
from types import SimpleNamespace

import pytest

from harness.waiting import until
from rafthttp.client.local_socket import LocalSocket
from rafthttp.client.order import NoMemberError
from rafthttp.client.pool import Pool
from rafthttp.host.protocol.client_frames import ClientHello, greeting
from rafthttp.http import ForwardResponse
from rafthttp.member.settings import NodeSettings
from rafthttp.node.member_process.clients import LocalClients
from rafthttp.raft.config import Config
from rafthttp.raft.errors import ForwardError, Outcome
from rafthttp.support.supervisor import BackgroundTasks
from rafthttp.version import VERSION

HELLO = ClientHello("ann")


async def admit(_view):
    pass


@asynccontextmanager
async def connected():
    """Yield both ends. The member echoes each body; `slow` only once it is `released`."""
    ends = SimpleNamespace(requests=[], sockets=[], memories=[], released=asyncio.Event())

    async def forward(request):
        ends.requests.append(request)
        if request.body == b"slow":
            await ends.released.wait()
        return ForwardResponse(200, request.body)

    async def serve(sock):
        with sock:
            await asyncio.get_running_loop().sock_recv(sock, 1)
            await ends.member.serve(sock, [])

    def connect():
        ours, theirs = socket.socketpair()
        theirs.setblocking(False)
        ends.sockets.append(ours)
        serving.create_task(serve(theirs))
        return ours

    runner = SimpleNamespace(keeps_data=False, settings=NodeSettings(), running=None)
    node = SimpleNamespace(
        config=Config(entry_size_bytes_max=1 << 20),
        timeout=60,
        handler=SimpleNamespace(forward=forward),
        process=SimpleNamespace(runner=runner),
    )
    ends.member = LocalClients(node)
    tasks = BackgroundTasks("ann")
    ends.pool = Pool(tasks)
    ends.client = LocalSocket(lambda: HELLO, ends.pool, connect, ends.memories.append, admit)
    async with asyncio.TaskGroup() as serving:
        yield ends
    ends.released.set()
    await tasks.close()
    ends.pool.close()
    ends.client.close()
    await ends.member.close()


async def test_calls_of_any_size_get_their_own_answers_on_kept_connections():
    async with connected() as ends:
        for _ in range(3):
            bodies = [bytes([size % 251]) * size for size in (0, 1, 70_000, 1 << 20)]
            answers = await asyncio.gather(*(ends.client.attempt(body, 60) for body in bodies))
            assert answers == [(200, body) for body in bodies]
        assert len(ends.sockets) == 4 + 1  # the last one is watched
        assert {(one.op, one.client) for one in ends.requests} == {("call", "ann")}


async def test_the_member_learns_the_release_of_a_client():
    hellos = []
    async with connected() as ends:
        ends.member._find_refusal = hellos.append
        await ends.client.attempt(b"", 60)
    assert {hello.version for hello in hellos} == {VERSION}


async def test_a_member_whose_welcome_has_no_view_is_too_old(monkeypatch):
    monkeypatch.setattr(LocalClients, "_get_view", lambda _: None)
    async with connected() as ends:
        with pytest.raises(NoMemberError, match="too old for this client"):
            await ends.client.attempt(b"", 60)
        assert not ends.requests


async def test_a_request_that_is_too_large_is_refused():
    async with connected() as ends:
        assert (await ends.client.attempt(bytes(4 << 20), 60))[0] == 413
        assert (await ends.client.attempt(b"next", 60))[1] == b"next"


async def test_nobody_gets_an_answer_that_comes_after_its_timeout():
    async with connected() as ends:
        await ends.client.attempt(b"first", 60)
        with pytest.raises(ForwardError, match="no answer") as caught:
            await ends.client.attempt(b"slow", 0.01)
        assert caught.value.outcome is Outcome.UNKNOWN
        ends.released.set()
        assert (await ends.client.attempt(b"next", 60))[1] == b"next"


async def test_a_member_that_does_not_greet_gets_no_call():
    ours, theirs = socket.socketpair()
    with theirs:
        with pytest.raises(ForwardError, match="no answer") as caught:
            await LocalSocket(
                lambda: HELLO, Pool(BackgroundTasks("ann")), lambda: ours, print, admit
            ).attempt(b"a", 0.01)
        assert caught.value.outcome is Outcome.DEFINITE
        assert theirs.recv(1000) == greeting(HELLO)
        assert theirs.recv(1000) == b""


async def test_the_client_learns_at_once_that_a_state_in_memory_has_ended():
    async with connected() as ends:
        await ends.client.attempt(b"first", 60)
        await ends.member.close()
        await until(lambda: [*map(len, ends.memories)] == [16, 16, 0])
