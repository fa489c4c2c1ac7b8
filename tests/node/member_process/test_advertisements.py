"""An advertisement has no file mode, so each side asks the kernel for the other's user."""

import asyncio
import os
import socket
import sys
from contextlib import asynccontextmanager

import pytest

from rafthttp.host.place.advertisements import (
    Advertisement,
    connect_to_advertisement,
    make_socket_name,
)
from rafthttp.node.member_process.advertisements import serve_advertisement
from rafthttp.support.frames import framed

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="abstract sockets need Linux")

ADVERTISEMENT = Advertisement(b"/data", "n1", b"run", [b"signature"])


@asynccontextmanager
async def run_advertisement():
    name = make_socket_name(os.urandom(8).hex(), 1, "/raft")
    async with asyncio.TaskGroup() as tasks:
        server = tasks.create_task(serve_advertisement(name, lambda: ADVERTISEMENT))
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


async def test_another_user_gets_no_advertisement(monkeypatch):
    async with run_advertisement() as name:
        assert await read_answer(name) == framed(ADVERTISEMENT)
        pretend_other_user(monkeypatch)
        assert await read_answer(name) == b""


async def test_a_client_ignores_the_advertisement_of_another_user(monkeypatch):
    async with run_advertisement() as name:
        connect_to_advertisement(name).close()
        pretend_other_user(monkeypatch)
        assert connect_to_advertisement(name) is None
