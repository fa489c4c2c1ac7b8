"""`Reader`: one process's reads of its host's table, of which the member learns only by reports."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from contextlib import suppress
from typing import Final

from msgspec import Struct

from rafthttp.features.cache.local import table
from rafthttp.features.cache.operations import Fetch
from rafthttp.raft.support.tasks import post

REPORT_SECONDS: Final = 0.5


class Tally(Struct, array_like=True, gc=False):
    """The local reads of one namespace.

    Attributes:
        hits: calls that the table has answered.
        misses: the other calls.
        keys: how many the hits have asked for.
        missing: how many of those did not exist.
    """

    hits: int = 0
    misses: int = 0
    keys: int = 0
    missing: int = 0


class Report(Struct, array_like=True):
    """The reads since the last report by namespace, and those whose keys the table should get."""

    tallies: dict[str, Tally]
    lacking: list[Fetch]


class Reader:
    """Any thread may read and count. All else belongs to the event loop that has created it.

    Attributes:
        memory: the table.
        is_used: set while there is something to report.
    """

    def __init__(self) -> None:
        self.memory: table.Memory = table.NO_TABLE
        self.is_used = asyncio.Event()
        self._loop = asyncio.get_running_loop()
        self._tallies: dict[str, Tally] = {}
        self._lacking: list[Fetch] = []
        self._lacking_keys = 0
        self._is_urgent = asyncio.Event()

    def find(self, namespace: str, keys: Sequence[str]) -> list[bytes | None] | None:
        """Do the same as `table.find`, and count a hit."""
        found = table.find(self.memory, namespace, keys)
        if found is not None:
            count, missing = len(found), found.count(None)
            tally = self._tallies.get(namespace) or self._new_tally(namespace)
            tally.hits += 1
            tally.keys += count
            tally.missing += missing
        return found

    def count_miss(self, namespace: str) -> None:
        """Count a read that asks a member."""
        (self._tallies.get(namespace) or self._new_tally(namespace)).misses += 1

    def _new_tally(self, namespace: str) -> Tally:
        tally = self._tallies.setdefault(namespace, Tally())
        post(self._loop, self.is_used.set)
        return tally

    def ask_for(self, fetch: Fetch) -> None:
        """Ask the member now to add keys that this worker has read from its own copy."""
        if self._lacking_keys >= table.READ_KEYS_MAX or not fetch.keys:
            return  # a later read asks again
        self._lacking.append(fetch)
        self._lacking_keys += len(fetch.keys)
        self.is_used.set()
        self._is_urgent.set()

    def take_report(self) -> Report:
        """Return what there is to report."""
        self.is_used.clear()
        self._is_urgent.clear()
        tallies, self._tallies = self._tallies, {}
        report = Report(tallies.copy(), self._lacking)  # another thread may still add to it
        self._lacking, self._lacking_keys = [], 0
        return report

    async def wait_for_report(self) -> None:
        """Wait until the next report is due."""
        with suppress(TimeoutError):
            async with asyncio.timeout(REPORT_SECONDS):
                await self._is_urgent.wait()
        await self.is_used.wait()
