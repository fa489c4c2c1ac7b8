"""Requests leave nothing to the garbage collector, whose rounds stop everything else."""

import asyncio
import gc
from typing import Any

import pytest

from rafthttp.kv.state import KeyValues

_REQUESTS = 200


@pytest.mark.slow
@pytest.mark.parametrize(
    ("request_bytes", "end"),
    [
        (b"PUT /kv/a HTTP/1.1\r\nHost: localhost\r\nContent-Length: 5\r\n\r\nvalue", b"\r\n\r\n"),
        (b"GET /kv/a HTTP/1.1\r\nHost: localhost\r\n\r\n", b"\r\n\r\nvalue"),
        (b"GET /kv/none HTTP/1.1\r\nHost: localhost\r\n\r\n", b"}\n"),
    ],
)
async def test_requests_leave_no_cycles(services: Any, request_bytes: bytes, end: bytes) -> None:
    async with services() as (member,):
        await member.node.call(KeyValues.put, "a", b"value")
        host, port = member.url.removeprefix("http://").split(":")
        reader, writer = await asyncio.open_connection(host, int(port))

        async def ask(times: int) -> None:
            for _ in range(times):
                writer.write(request_bytes)
                await reader.readuntil(end)

        try:
            await ask(10)
            gc.collect()
            gc.disable()
            try:
                await ask(_REQUESTS)
                garbage = gc.collect()
            finally:
                gc.enable()
        finally:
            writer.close()
            await writer.wait_closed()
        assert garbage < _REQUESTS / 2
