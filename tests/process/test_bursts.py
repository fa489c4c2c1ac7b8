"""Real members serve the whole of a burst that fits into its timeout."""

import asyncio

import httpx
import pytest

from harness.servers.burst_app import Sizes
from rafthttp import AsyncClient
from rafthttp.testing import TestCluster

pytestmark = pytest.mark.process


@pytest.mark.parametrize("workers", [1, pytest.param(2, marks=pytest.mark.soak)])
async def test_bursts_of_small_and_of_large_commands_are_served(workers, monkeypatch):
    async with (
        TestCluster("harness.servers.burst_app:app", workers=workers) as cluster,
        httpx.AsyncClient(timeout=100, trust_env=False) as http,
    ):
        leader, total = await cluster.leader(), 0
        url = cluster.url(next(one for one in cluster.members if one != leader))
        for count, size in ((20_000, 1), (100, 1 << 20)):
            total += count * size
            response = await http.post(f"{url}/burst", params={"count": count, "size": size})
            assert response.json() == total
        for name, value in cluster.client_environment.items():
            monkeypatch.setenv(name, value)
        async with AsyncClient(timeout=90) as client:
            for count, size in ((1000, 1), (100, 1 << 20)):
                total += count * size
                await asyncio.gather(*(client.call(Sizes.add, bytes(size)) for _ in range(count)))
        assert (await http.post(f"{url}/burst?count=0&size=0")).json() == total
