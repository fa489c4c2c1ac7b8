"""`JoinedWrites`: what is sent together, and that nothing stays behind."""

import asyncio
import socket

from rafthttp.http.uvicorn_support.small_requests import JoinedWrites

HEAD = b"HTTP/1.1 200 OK\r\n\r\n"


async def test_a_head_is_sent_with_its_body_or_soon_without_it() -> None:
    loop = asyncio.get_running_loop()
    ours, theirs = socket.socketpair()
    with theirs:
        theirs.setblocking(False)
        transport, _ = await loop.create_connection(asyncio.Protocol, sock=ours)
        writes = JoinedWrites(transport, loop)
        writes.write(b"earlier")
        writes.write(HEAD)
        assert theirs.recv(100) == b"earlier"
        writes.write(b"body")
        assert theirs.recv(100) == HEAD + b"body"
        writes.write(HEAD)
        await asyncio.sleep(0)
        assert theirs.recv(100) == HEAD
        writes.write(HEAD)
        writes.close()
        assert theirs.recv(100) == HEAD
        await asyncio.sleep(0)
