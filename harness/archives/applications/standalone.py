"""A member without an application, which has the data of Django and Celery."""

import asyncio
from contextlib import asynccontextmanager

from harness.archives.applications import adapters
from harness.archives.applications.common import (
    ADDRESS,
    DATA,
    Operated,
    restore_if_lost,
    running_command,
)
from harness.archives.applications.queues import read_queues
from harness.waiting import TIMEOUT_SECONDS
from rafthttp import AsyncClient


@asynccontextmanager
async def open_data(_actions):
    await restore_if_lost()
    async with (
        running_command("member", "--listen", ADDRESS, "--data-dir", DATA),
        AsyncClient(ADDRESS, timeout=TIMEOUT_SECONDS) as client,
    ):
        yield Opened(client)


class Opened(Operated):
    def __init__(self, client):
        self.client = client

    async def write_first(self):
        await asyncio.to_thread(adapters.write, "first")

    async def write_second(self):
        await asyncio.to_thread(adapters.write, "second")

    async def read(self):
        queues = await read_queues(self.client.internals.ask)
        return {"queues": queues} | await asyncio.to_thread(adapters.read)

    async def add(self):
        return await self.client.cache.incr("additions")

    async def finish(self):
        return await asyncio.to_thread(adapters.finish)
