"""A relay copies a member's bytes until it is cut off, on the test's loop or on a thread."""

import asyncio
from contextlib import closing, suppress

import pytest

from harness.servers.ports import free_ports
from rafthttp.testing.member_relay import MemberRelay, RelayOnThread, copy

HEAD = b'GET /raft HTTP/1.1\r\nSignature-Input: sig=();keyid="n2"\r\n\r\n'


async def echo(reader, writer):
    with closing(writer), suppress(ConnectionError):
        await copy(reader, writer)


@pytest.mark.parametrize("relay_type", [MemberRelay, RelayOnThread])
async def test_a_cut_ends_the_connection_of_that_member(relay_type):
    cut_off = set()
    (port,) = free_ports(1)
    async with await asyncio.start_server(echo, "127.0.0.1", 0) as member:
        relay = relay_type(member.sockets[0].getsockname()[1], cut_off.__contains__)
        await relay.listen(port)
        try:
            reader, writer = await asyncio.open_connection("127.0.0.1", port)
            with closing(writer):
                writer.write(HEAD)
                assert await reader.readexactly(len(HEAD)) == HEAD
                cut_off.add("n2")
                relay.cut()
                assert await reader.read() == b""
        finally:
            await relay.close()
    with pytest.raises(ConnectionRefusedError):
        await asyncio.open_connection("127.0.0.1", port)
