"""A state machine on disk: the example `sqlite_service.py` of the release that runs."""

import os
import sys
from contextlib import asynccontextmanager, suppress
from importlib import import_module
from pathlib import Path
from unittest.mock import patch

from fastapi import HTTPException

import rafthttp
from harness.archives.applications.common import DATA, InProcess, restore_if_lost, serving

NOTES = [f"größe {number}" for number in range(25)]


@asynccontextmanager
async def open_data(_actions):
    await restore_if_lost()
    os.environ["RAFTHTTP_DATA_DIR"] = str(DATA)
    sys.path.append(str(Path(rafthttp.__path__[0]).parents[1] / "examples"))
    sys.modules.pop("sqlite_service", None)  # its database is closed after each life
    example = import_module("sqlite_service")
    with patch.object(example.ledger, "restore", wraps=example.ledger.restore) as restore:
        async with serving(example.node):
            yield Opened(example, restore)


class Opened(InProcess):
    def __init__(self, example, restore):
        super().__init__(example.node)
        self.example = example
        self.restore = restore

    async def book(self, account, notes):
        for note in notes:
            entry = self.example.Entry(account=account, cents=len(note), note=note)
            await self.example.book([entry], idempotency_key=f"{account}/{note}")

    async def write_first(self):
        await self.book("ann", NOTES[:20])

    async def write_second(self):
        await self.book("ann", NOTES[20:])

    async def read(self):
        stored = await self.example.newest_entries("ann")
        for note in NOTES:
            with suppress(HTTPException):  # the outcomes behind the snapshot are forgotten
                await self.book("ann", [note])
        return {"entries": stored, "balance after repeated calls": await self.finish()}

    async def has_restored(self):
        return self.restore.called

    async def add(self):
        count = len(await self.example.newest_entries("bob")) + 1
        await self.book("bob", [str(count)])
        return count

    async def finish(self):
        return await self.example.balance("ann")
