"""A Django project on three hosts, with the libraries that use its cache."""

import httpx
import pytest

from rafthttp.testing import TestCluster

pytestmark = pytest.mark.slow


@pytest.mark.wide
async def test_sessions_pages_and_limits_are_shared_and_survive_the_loss_of_a_host():
    async def visit(path, hosts):
        return [await browser.get(f"{cluster.url(host)}/{path}") for host in hosts]

    async with (
        TestCluster("harness.hosts.applications.django_cache:application", 3) as cluster,
        httpx.AsyncClient(headers={"host": "127.0.0.1"}, timeout=30, trust_env=False) as browser,
    ):
        hosts = list(cluster.members)
        await visit("session?user=ann", hosts[:1])
        assert [one.text for one in await visit("session", hosts)] == ["ann"] * 3
        assert [one.text for one in await visit("on-loop", hosts)] == ["ann"] * 3
        (page,) = {one.raise_for_status().text for one in await visit("page", hosts)}
        for path in ("throttled", "limited"):
            assert [one.status_code for one in await visit(path, hosts)] == [200] * 3

        await cluster.kill(hosts.pop(0))
        assert [one.text for one in await visit("session", hosts)] == ["ann"] * 2
        assert [one.text for one in await visit("page", hosts)] == [page] * 2
        assert [one.status_code for one in await visit("throttled", hosts)] == [200, 429]
        assert [one.status_code for one in await visit("limited", hosts)] == [200, 403]
