"""Real members serve the whole of a burst that fits into its timeout.

The bursts need half a minute of processor time, so the test limits the time without progress.
"""

import asyncio

import httpx
import pytest

from harness.servers.burst_app import CALL_SECONDS, Sizes
from harness.waiting import TIMEOUT_SECONDS
from rafthttp import AsyncClient
from rafthttp.testing import TestCluster


async def while_progressing(burst, http, url):
    """Return the result of a burst. Fail if the member at `url` stops applying commands."""
    task = asyncio.ensure_future(burst)
    applied = None
    try:
        while not task.done():
            before = applied
            applied = (await http.get(f"{url}/applied", timeout=TIMEOUT_SECONDS)).json()
            assert applied != before, f"no command was applied for {TIMEOUT_SECONDS:g} s"
            await asyncio.wait([task], timeout=TIMEOUT_SECONDS)
        return task.result()
    finally:
        task.cancel()


@pytest.mark.timeout(2 * CALL_SECONDS)
@pytest.mark.parametrize("workers", [1, pytest.param(2, marks=pytest.mark.soak)])
async def test_bursts_of_small_and_of_large_commands_are_served(workers, monkeypatch):
    async with (
        TestCluster("harness.servers.burst_app:app", workers=workers) as cluster,
        # uvicorn may close an idle connection just when it is used again.
        httpx.AsyncClient(
            timeout=CALL_SECONDS, headers={"Connection": "close"}, trust_env=False
        ) as http,
    ):
        leader, total = await cluster.leader(), 0
        url = cluster.url(next(one for one in cluster.members if one != leader))
        for count, size in ((20_000, 1), (100, 1 << 20)):
            total += count * size
            burst = http.post(f"{url}/burst", params={"count": count, "size": size})
            response = await while_progressing(burst, http, url)
            assert response.json() == total
        for name, value in cluster.client_environment.items():
            monkeypatch.setenv(name, value)
        async with AsyncClient(timeout=CALL_SECONDS) as client:
            for count, size in ((1000, 1), (100, 1 << 20)):
                total += count * size
                burst = asyncio.gather(*(client.call(Sizes.add, bytes(size)) for _ in range(count)))
                await while_progressing(burst, http, url)
        assert (await http.post(f"{url}/burst?count=0&size=0")).json() == total
