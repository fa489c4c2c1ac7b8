"""A job that one member does, without a web framework. If that member fails, another takes over.

Start three members, each in a terminal of its own, with the same list at the end:

    MEMBERS="127.0.0.1:8001 127.0.0.1:8002 127.0.0.1:8003"
    python examples/plain.py n1 127.0.0.1:8001 data/job1 $MEMBERS
    python examples/plain.py n2 127.0.0.1:8002 data/job2 $MEMBERS
    python examples/plain.py n3 127.0.0.1:8003 data/job3 $MEMBERS

They form a cluster in about five seconds. Then one prints that it works; end it with Ctrl-C.
"""

import asyncio
import sys
from contextlib import suppress

from rafthttp import Lock, Node, StateMachine
from rafthttp.http import Listener


class NoState(StateMachine):
    """An empty state: the job stores nothing."""


name, address, data_dir, *members = sys.argv[1:]
node = Node(NoState, id=name, address=address, data_dir=data_dir, members=members)


@node.job(ttl=3)  # seconds until another member takes over after a crash
async def work(lock: Lock) -> None:
    """Do what only one member may do at a time."""
    print(f"{name} works with the fencing token {lock.fence}", flush=True)
    await asyncio.Event().wait()


async def main() -> None:
    """Run a member until it is killed."""
    host, _, port = address.rpartition(":")
    async with node:
        assert node.handler is not None, "a running node has a handler"
        async with Listener(node.handler, host, int(port)):
            await asyncio.Event().wait()


if __name__ == "__main__":
    with suppress(KeyboardInterrupt):
        asyncio.run(main())
