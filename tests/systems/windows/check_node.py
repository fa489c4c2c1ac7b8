"""On Windows, a node runs inside its program, in memory and with a data directory."""

import asyncio

import pytest

from harness.systems.windows import free_address
from rafthttp import Client, Node, RaftHttpError, StateMachine, command
from rafthttp.http import clients_max

SITE = """
from starlette.applications import Starlette
from rafthttp import Node

app = Node().mount(Starlette())
"""


class Counter(StateMachine):
    value: int

    @command
    def add(self, text: str = "\r\n\x1a") -> int:
        """Count. The default has the bytes that a file in text mode would change."""
        self.value += 1
        return self.value


async def start_and_stop(node):
    async with node:
        pass


def test_a_node_in_memory_runs_commands_locks_and_a_job(laptop):
    async def main():
        node = Node(Counter)
        has_run = asyncio.Event()

        @node.job(once=True)
        async def job(lock):
            has_run.set()

        async with node, node.lock("a"):
            assert await node.call(Counter.add) == 1
            await has_run.wait()

    asyncio.run(main())


def test_a_node_keeps_its_data_and_its_directory_to_itself(laptop):
    async def main():
        for start in range(5):  # more snapshots than are kept
            async with Node(Counter, data_dir=laptop.folder) as node:
                assert await node.call(Counter.add) == 2 * start + 1
                await node.raft.snapshot()
                await node.call(Counter.add)
                with pytest.raises(RaftHttpError, match="is in use by process"):
                    await start_and_stop(Node(Counter, data_dir=laptop.folder))

    asyncio.run(main())


def test_a_cluster_with_other_machines_is_refused(laptop):
    members = ["127.0.0.1:1", "192.0.2.1:1"]  # nothing is dialled: the node also lacks a secret
    node = Node(Counter, address=members[0], members=members, data_dir=laptop.folder)
    with pytest.raises(RaftHttpError, match=r"cannot run on Windows.*WSL"):
        asyncio.run(start_and_stop(node))


def test_a_client_reaches_a_node_under_uvicorn(laptop):
    laptop.write("shop.py", SITE)
    address = free_address()
    server = laptop.start("-m", "uvicorn", "shop:app", "--port", address.partition(":")[2])
    server.wait_for("Uvicorn running")
    with Client([address], timeout=60) as client, client.lock("a") as lock:
        assert lock.fence > 0


def test_a_second_worker_is_refused(laptop):
    laptop.write("shop.py", SITE)
    port = free_address().partition(":")[2]
    server = laptop.start("-m", "uvicorn", "shop:app", "--port", port, "--workers", "2")
    # Wine does not deliver the Ctrl-Break with which uvicorn would then stop the first worker.
    server.wait_for("use `Client(node)` in all other processes")


def test_only_a_selector_loop_limits_the_number_of_clients():
    async def ask():
        return clients_max()

    with asyncio.Runner(loop_factory=asyncio.SelectorEventLoop) as runner:
        assert runner.run(ask()) < 512 < asyncio.run(ask())
