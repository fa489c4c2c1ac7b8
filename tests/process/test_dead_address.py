"""A stranger at a dead member's address passes the members' questions on to a living member.

If a member then signed a handshake, the stranger could pass that on, too, and keep the stream.
"""

import asyncio
import re
from contextlib import closing, suppress
from pathlib import Path

import pytest

from harness.servers.processes import ServeCluster
from harness.waiting import until

pytestmark = pytest.mark.slow


async def test_a_stranger_at_a_dead_leaders_address_gets_no_stream(tmp_path: Path) -> None:
    async def relay(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with closing(writer), suppress(OSError, asyncio.IncompleteReadError):
            while (request := await reader.readuntil(b"\r\n\r\n")).startswith(b"GET"):
                answers, member = await asyncio.open_connection(*victim.address.split(":"))
                with closing(member):
                    member.write(request)
                    head = await answers.readuntil(b"\r\n\r\n")
                    statuses.append(int(head.split()[1]))
                    size = re.search(rb"(?i)content-length: (\d+)", head)
                    writer.write(head + await answers.readexactly(int(size[1]) if size else 0))

    statuses: list[int] = []
    with closing(ServeCluster(tmp_path)) as cluster:
        dead = cluster.start_all()
        dead.kill()
        victim = cluster.running[0]
        with closing(await asyncio.start_server(relay, *dead.address.split(":"))):
            await until(lambda: 101 in statuses or statuses.count(200) > 5)
    assert 101 not in statuses
