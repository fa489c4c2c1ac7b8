"""Serve one FastAPI application, with its state in raft-http or in Redis.

    python -m bench.peers.seat_app PORT [REDIS_PORT]

Without REDIS_PORT the process is a member, with the environment that `form_cluster` returns.
"""

from __future__ import annotations

import asyncio
import gc
import sys
import time
from collections.abc import Awaitable, Callable
from contextlib import AbstractAsyncContextManager
from itertools import count
from typing import Any

import uvicorn
from fastapi import FastAPI, HTTPException
from redis.asyncio import Redis

from bench.peers.base import Sample
from rafthttp import Node, StateMachine, command
from rafthttp.http import raft_protocol


class Seats(StateMachine):
    """Who has booked which seat."""

    taken: dict[str, str]

    @command
    def book(self, seat: str, user: str) -> bool:
        """Book a seat, and return whether it was free."""
        if seat in self.taken:
            return False
        self.taken[seat] = user
        return True


def application(
    book: Callable[[str, str], Awaitable[Any]],
    lock: Callable[[str], AbstractAsyncContextManager[Any]],
    state: Callable[[], str],
) -> FastAPI:
    """Return the routes, which are the same for both systems."""
    # Each request books a new seat: for one that is taken, Redis would write nothing.
    shows = count(time.time_ns())

    async def seats(seat: str, user: str) -> None:
        if not await book(f"{next(shows)}/{seat}", user):
            raise HTTPException(409, f"{seat} is taken")

    async def locks(clients: int, seconds: float) -> Sample:
        latencies: list[float] = []
        begin = time.perf_counter()

        async def client(name: str) -> None:
            while (started := time.perf_counter()) < begin + seconds:
                async with lock(name):
                    pass
                latencies.append(time.perf_counter() - started)

        await asyncio.gather(*(client(f"lock/{number}") for number in range(clients)))
        return Sample.of(latencies, time.perf_counter() - begin)

    async def nothing(seat: str, user: str) -> None:
        """Store nothing: no store can make the route faster than this."""

    async def status() -> dict[str, str]:
        return {"state": state()}

    app = FastAPI()
    app.post("/seats/{seat}")(seats)
    app.post("/nothing/{seat}")(nothing)
    app.post("/locks")(locks)
    app.get("/status")(status)
    return app


def main(port: int, redis_port: int | None = None) -> None:
    """Serve until a signal arrives."""
    app: Any
    if redis_port is None:
        node = Node(Seats)
        app = node.mount(
            application(
                lambda seat, user: node.call(Seats.book, seat, user),
                node.lock,
                lambda: node.raft.state.value,
            )
        )
    else:
        redis: Any = Redis(host="127.0.0.1", port=redis_port)
        app = application(
            lambda seat, user: redis.hsetnx("taken", seat, user),
            lambda name: redis.lock(name, timeout=10),
            lambda: "leader",
        )
    gc.freeze()  # as docs/performance.md advises
    gc.set_threshold(50_000, 10, 10)
    http = raft_protocol() if redis_port is None else "httptools"
    uvicorn.run(app, port=port, http=http, ws="none", access_log=False)


if __name__ == "__main__":
    main(*map(int, sys.argv[1:]))
