"""The program of the member process: import the application's node, and run it.

`workers/launch.py` starts it.
"""

from __future__ import annotations

import asyncio
import importlib
import os
import signal
import sys
from contextlib import suppress
from typing import Final

import msgspec

from rafthttp.node.member_process.member import Member
from rafthttp.node.member_process.served import ServedNode
from rafthttp.node.workers.launch import Order
from rafthttp.raft.errors import RaftHttpError, describe_error

_IMPORT_SECONDS_MAX: Final = 60
"""An import that hangs must not keep others from starting a member."""


def main() -> None:
    """Read the `Order`, and carry it out."""
    order = msgspec.msgpack.decode(sys.stdin.buffer.read(), type=Order)
    os.set_inheritable(order.starting, False)
    starting = [order.starting]

    async def run(node: ServedNode) -> None:
        member = Member(node, order.hello)
        asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, member.terminate)
        await member.run(lambda: os.close(starting.pop()))

    try:
        signal.alarm(_IMPORT_SECONDS_MAX)
        node = _import_node(order)
        signal.alarm(0)
        node._host.runs_member = True
        factory = None
        with suppress(ImportError):
            factory = importlib.import_module("uvloop").new_event_loop
        with asyncio.Runner(loop_factory=factory) as runner:
            runner.run(run(node))
    except BaseException as error:
        if starting:
            reason = str(error) if isinstance(error, RaftHttpError) else describe_error(error)
            os.write(starting[0], f"the member process did not start: {reason}".encode())
        raise


def _import_node(order: Order) -> ServedNode:
    if order.has_django:
        importlib.import_module("django").setup()
    for name in (order.origin.module, *order.modules):
        if name in ("__main__", "__mp_main__"):
            importlib.import_module("multiprocessing.spawn").import_main_path(order.origin.file)
        else:
            importlib.import_module(name)
    node: ServedNode = order.origin.find()
    return node
