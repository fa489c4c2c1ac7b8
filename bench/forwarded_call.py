"""Measure the processor time that signatures add to a forwarded call.

    python -m bench.forwarded_call [--count N] [--pairs N] [--allow-everybody]

`Layer.forward` sends 64 bytes over loopback to a `Handler` behind uvicorn with `raft_protocol()`,
which sends them back. Both run in this process, so the time is that of both members, the kernel's
share included. Runs with and without signatures alternate; the result is the median of the pairs.
Without signatures, a `Handler` checks that the peer is on loopback, unless it allows everybody.
"""

from __future__ import annotations

import argparse
import statistics
import time
from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import asynccontextmanager

import uvloop

from bench.peers.stream_end import handler_of, uvicorn_served
from rafthttp.http import ForwardRequest, ForwardResponse, Handler, Layer, allow_everybody, dial_tcp
from rafthttp.raft.types import ServerAddress


async def _echo(request: ForwardRequest) -> ForwardResponse:
    return ForwardResponse(200, request.body)


@asynccontextmanager
async def _two_members(leader: Handler) -> AsyncGenerator[Callable[[int], Awaitable[float]]]:
    """Yield a function that makes some calls, and returns the microseconds for each."""
    follower = handler_of("n2", signed=leader.identity is not None)
    leader.forward = _echo
    leader.cluster_id = follower.cluster_id = "0" * 32
    layer = Layer("/raft", "127.0.0.1:1", follower, dial_tcp())
    async with uvicorn_served(leader, ours=True) as port:
        address, body = ServerAddress(f"127.0.0.1:{port}"), bytes(64)

        async def run(count: int) -> float:
            begin = time.process_time()
            for _ in range(count):
                response = await layer.forward(address, "apply", body, 10)
                assert response.body == body
            return (time.process_time() - begin) / count * 1e6

        try:
            yield run
        finally:
            await layer.close()


async def measure(count: int, pairs: int, unsigned: Handler) -> str:
    """Return the result as a line."""
    async with (
        _two_members(unsigned) as plain,
        _two_members(handler_of("n1", signed=True)) as signed,
    ):
        runs = [(await plain(count), await signed(count)) for _ in range(pairs)]
    without, with_them = map(statistics.median, zip(*runs, strict=True))
    low, more, high = statistics.quantiles(second - first for first, second in runs)
    return (
        f"a call takes {without:.0f} µs without signatures and {with_them:.0f} µs with them:"
        f" {more:.0f} µs more (quartiles {low:.0f} and {high:.0f})"
    )


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=(__doc__ or "").partition("\n")[0])
    parser.add_argument("--count", type=int, default=100)
    parser.add_argument("--pairs", type=int, default=41)
    parser.add_argument("--allow-everybody", action="store_true")
    arguments = parser.parse_args()
    handler = Handler(authorize=allow_everybody if arguments.allow_everybody else None)
    print(uvloop.run(measure(arguments.count, arguments.pairs, handler)))
