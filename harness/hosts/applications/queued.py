"""A shop with tasks, for a WSGI server (`wsgi`), an ASGI server (`asgi`) or `rafthttp member`.

A task appends `begin TEXT PID` and `end TEXT PID` to the file RUNS_FILE. While a file with the name
of its text's first word lies beside that, it does not end. The text `poison` kills its process.
CLOCK_ERROR is by how many seconds the clock is wrong. Leases are shorter than the product's.
"""

import asyncio
import logging
import os
import signal
import time
from functools import partial
from pathlib import Path

ERROR_SECONDS = int(os.environ.get("CLOCK_ERROR", "0"))
right_time, right_time_ns = time.time, time.time_ns
if ERROR_SECONDS:  # pytest may import this module, and time-machine crashes on a replaced function
    time.time = lambda: right_time() + ERROR_SECONDS
    time.time_ns = lambda: right_time_ns() + ERROR_SECONDS * 10**9

from rafthttp import Node, StateMachine, command, query  # noqa: E402
from rafthttp.features.queues import consumer, runner  # noqa: E402

logging.basicConfig(format="[%(process)d] %(levelname)s %(name)s: %(message)s")
runner.QueueConsumer = partial(consumer.QueueConsumer, ttl=2.0)


class Shop(StateMachine):
    """Orders, each of which has a task."""

    orders: list[str]

    @command
    def order(self, texts: list[str]) -> None:
        """Add orders, and enqueue their tasks."""
        for text in texts:
            self.orders.append(text)
            self.enqueue("work", text)

    @query
    def ordered(self) -> list[str]:
        """Return all orders."""
        return self.orders


node = Node(Shop)


def note(event: str, text: str) -> None:
    """Write a line at once, so that it survives a kill."""
    with open(os.environ["RUNS_FILE"], "ab", buffering=0) as runs:
        runs.write(f"{event} {text} {os.getpid()}\n".encode())


@node.task(name="work", concurrency=100)
async def work(text: str) -> None:
    """Note the run."""
    note("begin", text)
    if text == "poison":
        os.kill(os.getpid(), signal.SIGKILL)
    gate = Path(os.environ["RUNS_FILE"]).with_name(text.partition("-")[0])
    while gate.exists():  # noqa: ASYNC110 - another process removes it
        await asyncio.sleep(0.05)
    note("end", text)


# more tasks


def _site(_environ, start_response):
    start_response("204 No Content", [])
    return []


if os.environ.get("QUEUED_SERVER") == "wsgi":
    wsgi = node.wsgi(_site)
elif os.environ.get("QUEUED_SERVER") == "asgi":
    from starlette.applications import Starlette

    asgi = node.mount(Starlette())
