"""Measure what the leader saves by awaiting a lone forwarded command without `gather`.

    python -m bench.lone_command [--count N] [--pairs N]

A follower makes one `Node.call` after the other. Three members run in this process, with their logs
in memory, so the processor time is that of the whole request on all of them. Runs with and without
the branch alternate, each first in turn; the result is the median of the pairs.
"""

from __future__ import annotations

import argparse
import asyncio
import logging
import statistics
import time
from contextlib import AsyncExitStack
from functools import partial

import uvloop
from starlette.applications import Starlette

from harness.servers.in_memory import in_memory
from harness.servers.in_process import address_of, loopback_listener, served
from harness.waiting import until
from rafthttp import Node, StateMachine, command
from rafthttp.http import ForwardRequest, ForwardResponse
from rafthttp.member.forwarding.format import APPLY, decode_commands, encode_answers
from rafthttp.member.operations import table


class _Counter(StateMachine):
    count: int = 0

    @command
    def add(self) -> None:
        self.count += 1


async def _always_gather(parts: table.AnsweringParts, request: ForwardRequest) -> ForwardResponse:
    commands = decode_commands(request.body)
    calls = [parts.raft.apply(data, timeout=timeout) for data, timeout in commands]
    answers = await asyncio.gather(*calls, return_exceptions=True)
    return ForwardResponse(200, encode_answers(answers))


async def measure(count: int, pairs: int) -> str:
    """Return the result as a line."""
    listeners = [loopback_listener() for _ in range(3)]
    addresses = [address_of(listener) for listener in listeners]
    nodes = [Node(_Counter, **in_memory(number, addresses)) for number in (1, 2, 3)]
    leader, follower, _ = nodes
    async with AsyncExitStack() as stack:
        for node, listener in zip(nodes, listeners, strict=True):
            await stack.enter_async_context(served(node.mount(Starlette()), listener))
        await until(lambda: len(follower.raft.get_configuration().configuration.voters) == 3)
        handler = leader.handler
        assert handler is not None
        others = handler.forward
        assert others is not None

        async def run(*, has_branch: bool) -> float:
            operation = table.apply if has_branch else _always_gather
            apply = partial(table.answer_member, operation, leader._runner.parts)
            handler.forward = lambda request: (apply if request.op == APPLY else others)(request)
            begin = time.process_time()
            for _ in range(count):
                await follower.call(_Counter.add)
            return (time.process_time() - begin) / count * 1e6

        runs = []
        for pair in range(pairs):
            order = (True, False) if pair % 2 else (False, True)
            runs.append({has_branch: await run(has_branch=has_branch) for has_branch in order})
        assert follower.leader is not None
        assert follower.leader.id == leader.id
    gains = [run[False] - run[True] for run in runs]
    low, more, high = statistics.quantiles(gains)
    return (
        f"{statistics.median(run[True] for run in runs):.0f} µs with the branch, and {more:.0f} µs"
        f" more without it (quartiles {low:.0f} and {high:.0f});"
        f" the branch won {sum(gain > 0 for gain in gains)} of {pairs} pairs"
    )


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=(__doc__ or "").partition("\n")[0])
    parser.add_argument("--count", type=int, default=20)
    parser.add_argument("--pairs", type=int, default=301)
    arguments = parser.parse_args()
    logging.disable(logging.WARNING)  # the members stop one after the other
    print(uvloop.run(measure(arguments.count, arguments.pairs)))
