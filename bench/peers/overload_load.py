"""The load of `bench.figures.overload`, which a member or a client makes."""

from __future__ import annotations

import asyncio
import json
import os
import sys
import time
from contextlib import suppress
from typing import Any, Final

from rafthttp import AsyncClient, LockLostError, Outcome, OverloadedError, RaftError

KEYS: Final = 16
"""So few that the state is small beside the memory that is measured."""


async def best_rate(writer: Any, size: int, tasks: int, seconds: float) -> float:
    """Return how many values a second some tasks store, each one value after the other."""
    value, began, stored = os.urandom(size), time.monotonic(), 0

    async def write(key: str) -> None:
        nonlocal stored
        while time.monotonic() < began + seconds:
            await writer.cache.set(key, value, 300)
            stored += 1

    await asyncio.gather(*(write(str(number % KEYS)) for number in range(tasks)))
    return stored / (time.monotonic() - began)


async def _beside(writer: Any, until: float, found: dict[str, Any]) -> None:
    """Hold a lock, and write a small value five times a second."""
    try:
        async with writer.lock("beside", ttl=4):
            while (began := time.monotonic()) < until:
                try:
                    await writer.cache.set("small", 1)
                except RaftError:
                    found["small_failed"] += 1
                found["small_max_s"] = max(found["small_max_s"], time.monotonic() - began)
                await asyncio.sleep(0.2)
    except (LockLostError, RaftError):
        found["locks_lost"] += 1


async def overload(writer: Any, size: int, tasks: int, seconds: float) -> dict[str, Any]:
    """Find the best rate of a `Node` or `AsyncClient`, and then offer it ten times as much."""
    await best_rate(writer, size, tasks, 0.5)  # opens the session and the connections
    best = await best_rate(writer, size, tasks, seconds / 4)
    found: dict[str, Any] = {"best_rate": best, "stored": 0, "failed": 0, "refused_soon": 0}
    found |= {"small_failed": 0, "small_max_s": 0.0, "locks_lost": 0}
    value, began, offered = os.urandom(size), time.monotonic(), 0
    until = began + seconds

    async def write(key: str) -> None:
        called = time.monotonic()
        try:
            await writer.cache.set(key, value, 300)
            found["stored"] += time.monotonic() <= until
        except RaftError as error:
            found["failed"] += 1
            is_refusal = isinstance(error, OverloadedError) and error.outcome is Outcome.DEFINITE
            found["refused_soon"] += is_refusal and time.monotonic() - called < 1

    async with asyncio.TaskGroup() as group:
        group.create_task(_beside(writer, until, found))
        while (now := time.monotonic()) < until:
            while offered < 10 * best * (now - began):
                group.create_task(write(str(offered % KEYS)))
                offered += 1
            await asyncio.sleep(0.005)
    found["normal_after_s"] = None
    with suppress(TimeoutError):
        async with asyncio.timeout(60):
            while found["normal_after_s"] is None:
                with suppress(RaftError):
                    await writer.cache.set("0", value, 300)
                    found["normal_after_s"] = time.monotonic() - until
    return found | {"offered_rate": offered / seconds, "rate": found["stored"] / seconds}


async def _as_client(addresses: list[str], key_file: str, *load: Any) -> dict[str, Any]:
    async with AsyncClient(addresses, key_file=key_file) as client:
        return await overload(client, *load)


if __name__ == "__main__":
    print(json.dumps(asyncio.run(_as_client(*json.loads(sys.argv[1])))))
