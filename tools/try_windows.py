"""Check what the package promises on Windows: `python tools/try_windows.py`.

A node runs alone, in memory and with a data directory; a client uses it; a second worker and a
member are refused. This needs uvicorn and Starlette. It also runs with Windows' Python under Wine.
"""

from __future__ import annotations

import asyncio
import socket
import subprocess
import sys
import tempfile
from collections.abc import Generator
from contextlib import contextmanager
from pathlib import Path

from starlette.applications import Starlette

from rafthttp import Client, Lock, Node, RaftHttpError, StateMachine, command


class Counter(StateMachine):
    """The state of all nodes here."""

    value: int

    @command
    def add(self, text: str = "\r\n\x1a") -> int:
        """Count. The default has the bytes that a file in text mode would change."""
        self.value += 1
        return self.value


app = Node(Counter).mount(Starlette())


async def _refusal(node: Node[Counter]) -> str:
    try:
        async with node:
            return "it started"
    except RaftHttpError as error:
        return str(error)


async def in_memory() -> None:
    """Run commands, locks and a job without a data directory, and refuse a member."""
    node, has_run = Node(Counter), asyncio.Event()

    async def job(_: Lock) -> None:
        has_run.set()

    node.job(once=True)(job)
    async with node, node.lock("a"):
        assert await node.call(Counter.add) == 1
        await has_run.wait()
    refusal = await _refusal(Node(Counter, members=["127.0.0.1:1", "127.0.0.1:2"]))
    assert "cannot run on Windows" in refusal, refusal


async def _on_disk(directory: str) -> None:
    for start in range(5):  # more snapshots than are kept
        async with Node(Counter, data_dir=directory) as node:
            assert await node.call(Counter.add) == 2 * start + 1
            await node.raft.snapshot()
            await node.call(Counter.add)
            refusal = await _refusal(Node(Counter, data_dir=directory))
            assert "is in use by process" in refusal, refusal


@contextmanager
def _uvicorn(*options: str) -> Generator[tuple[str, subprocess.Popen[str]]]:
    with socket.create_server(("127.0.0.1", 0)) as free:
        port = str(free.getsockname()[1])
    with subprocess.Popen(
        [sys.executable, "-m", "uvicorn", "try_windows:app", "--port", port, *options],
        cwd=Path(__file__).parent,
        stderr=subprocess.PIPE,
        text=True,
    ) as server:
        try:
            yield f"127.0.0.1:{port}", server
        finally:
            server.kill()


def main() -> None:
    """Run all checks."""
    asyncio.run(in_memory())
    with tempfile.TemporaryDirectory() as directory:
        asyncio.run(_on_disk(directory))
    with _uvicorn() as (address, _), Client([address], timeout=60) as client, client.lock("a"):
        assert client.call(Counter.add) == 1
    with _uvicorn("--workers", "2") as (_, server):
        output = server.communicate(timeout=120)[1]
        assert "use rafthttp.Client in all other processes" in output, output
    print("all checks passed on", sys.platform)


if __name__ == "__main__":
    main()
