"""Only the user of a member can use its local socket."""

import asyncio
import os
import stat
import sys
from contextlib import asynccontextmanager, suppress

import pytest

from rafthttp.host.place.place import MemberPlace
from rafthttp.node.member_process import local_server
from rafthttp.node.member_process.local_server import LocalServer


@pytest.fixture
def place(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)  # the path of a socket must be short
    return MemberPlace(tmp_path.relative_to(tmp_path))


@asynccontextmanager
async def server_at(place):
    async def greet(sock, _):
        sock.send(b"hello")

    server = LocalServer(place, {b"G": greet}, "n1")
    try:
        yield
    finally:
        await server.close()


async def greeting(place):
    reader, writer = await asyncio.open_unix_connection(place.socket)
    try:
        with suppress(ConnectionError):
            writer.write(b"G")
            return await reader.read()
        return b""
    finally:
        writer.transport.abort()


async def test_only_the_user_of_the_member_can_use_its_socket(place, monkeypatch):
    umask = os.umask(0)
    try:
        async with server_at(place):
            assert stat.S_IMODE(place.socket.stat().st_mode) == 0o600
            assert await greeting(place) == b"hello"
            # If the mode is changed, the member still asks the kernel who has connected.
            other = os.geteuid() + 1
            monkeypatch.setattr(local_server.os, "geteuid", lambda: other)
            assert await greeting(place) == (b"" if sys.platform == "linux" else b"hello")
    finally:
        os.umask(umask)


async def test_a_worker_does_not_use_the_socket_of_another_user(place, monkeypatch):
    async with server_at(place):
        place.connect(1).close()
        other = os.geteuid() + 1
        monkeypatch.setattr(os, "geteuid", lambda: other)
        with pytest.raises(PermissionError, match="another user"):
            place.connect(1)
