"""A signpost has no file mode, so each side asks the kernel for the other's user."""

import asyncio
import os
import socket
import sys
from contextlib import asynccontextmanager

import pytest

from rafthttp.host.place.signposts import Signpost, connect_to_signpost, make_socket_name
from rafthttp.node.member_process.signposts import serve_signpost
from rafthttp.support.frames import framed

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="abstract sockets need Linux")

SIGNPOST = Signpost(b"/data", "n1", b"run", [b"signature"])


@asynccontextmanager
async def run_signpost():
    name = make_socket_name(os.urandom(8).hex(), 1, "/raft")
    async with asyncio.TaskGroup() as tasks:
        server = tasks.create_task(serve_signpost(name, lambda: SIGNPOST))
        await asyncio.sleep(0)  # it listens after its first step
        yield name
        server.cancel()


async def read_answer(name):
    with socket.socket(socket.AF_UNIX) as sock:
        sock.setblocking(False)
        sock.connect(name)
        return await asyncio.get_running_loop().sock_recv(sock, 1024)


def pretend_other_user(monkeypatch):
    other_user = os.geteuid() + 1
    monkeypatch.setattr(os, "geteuid", lambda: other_user)


async def test_another_user_gets_no_signpost(monkeypatch):
    async with run_signpost() as name:
        assert await read_answer(name) == framed(SIGNPOST)
        pretend_other_user(monkeypatch)
        assert await read_answer(name) == b""


async def test_a_client_ignores_the_signpost_of_another_user(monkeypatch):
    async with run_signpost() as name:
        connect_to_signpost(name).close()
        pretend_other_user(monkeypatch)
        assert connect_to_signpost(name) is None
