"""Real input: Python's standard library goes through a cluster whose leader is killed half-way."""

import asyncio
import sysconfig
from collections.abc import Awaitable, Callable, Iterable
from pathlib import Path

from harness.servers.processes import ServeCluster
from rafthttp.kv.client import KVClient

LIBRARY = Path(sysconfig.get_paths()["stdlib"])
EXCLUDED = {"__pycache__", "site-packages", "dist-packages", "test", "tests", "idlelib"}
VALUE_SIZE_BYTES_MAX = 16_000_000  # just below the service's limit
REQUESTS_AT_ONCE = 8


def library_files() -> dict[str, bytes]:
    """The files of the standard library by their path."""
    paths = [path for path in LIBRARY.rglob("*") if path.is_file() and not path.is_symlink()]
    return {
        str(path.relative_to(LIBRARY)): path.read_bytes()
        for path in paths
        if EXCLUDED.isdisjoint(path.parts) and path.stat().st_size < VALUE_SIZE_BYTES_MAX
    }


async def for_each(keys: Iterable[str], call: Callable[[str], Awaitable[None]]) -> None:
    """Await `call` for every key, a few at a time."""
    remaining = iter(keys)

    async def work() -> None:
        for key in remaining:
            await call(key)

    async with asyncio.TaskGroup() as group:
        for _ in range(REQUESTS_AT_ONCE):
            group.create_task(work())


async def store(url: str, files: dict[str, bytes], half_way: Callable[[], None]) -> None:
    stored = 0
    async with KVClient([url], timeout=60) as client:

        async def put(key: str) -> None:
            nonlocal stored
            await client.put(key, files[key])
            stored += 1
            if stored == len(files) // 2:
                half_way()

        await for_each(files, put)


async def check(url: str, files: dict[str, bytes]) -> None:
    """Read everything through this node alone."""
    async with KVClient([url], timeout=60, discover=False) as client:
        assert [info.key async for info in client.list()] == sorted(files)

        async def compare(key: str) -> None:
            assert await client.get(key) == files[key], key

        await for_each(files, compare)


def test_every_node_returns_the_files_that_were_stored_while_the_leader_died(
    cluster: ServeCluster,
) -> None:
    files = library_files()
    assert len(files) > 500
    leader = cluster.leader()
    through = next(node for node in cluster.nodes[1:] if node is not leader)
    asyncio.run(store(through.url, files, half_way=leader.kill))

    cluster.start(leader)
    cluster.wait_until_whole()
    for node in cluster.nodes:
        asyncio.run(check(node.url, files))
