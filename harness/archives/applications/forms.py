"""A member with a `Depot`. The part `misfits` also stores values against their annotations."""

from contextlib import asynccontextmanager

from harness.archives.applications.common import (
    DATA,
    PARTS,
    InProcess,
    describe,
    restore_if_lost,
    serving,
)
from harness.archives.applications.depot import MISFITS, Depot, list_calls
from harness.waiting import TIMEOUT_SECONDS
from rafthttp import Node


@asynccontextmanager
async def open_data(_actions):
    await restore_if_lost()
    async with serving(Node(Depot, data_dir=DATA, timeout=TIMEOUT_SECONDS)) as node:
        yield Opened(node)


class Opened(InProcess):
    async def write_first(self):
        await self._write(1)

    async def write_second(self):
        await self._write(2)

    async def _write(self, number):
        for call in (*(MISFITS if "misfits" in PARTS else ()), *list_calls(number)):
            await self.node.call(*call)

    async def read(self):
        depot = await self.node.read()
        names = ["values", "last", *Depot.__annotations__]
        return {name: describe(getattr(depot, name)) for name in names if name != "additions"}

    async def add(self):
        return await self.node.call(Depot.add)

    async def finish(self):
        return await self.read()
