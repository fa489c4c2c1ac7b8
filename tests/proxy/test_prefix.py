"""The proxy removes a prefix from each path: it forwards `/app1/raft` as `/raft`."""

import asyncio
from collections.abc import Callable

import httpx
import pytest

from harness.servers.processes import run_cli
from harness.servers.proxies import ProxiedCluster, Proxy
from rafthttp.kv.client import KVClient, ServiceError

Behind = Callable[..., tuple[ProxiedCluster, Proxy]]

# It has special characters, to find code that decodes or encodes it once too often.
KEY = "a b//c%2Fd/é?#"


@pytest.mark.parametrize(
    ("template", "carrier"),
    [
        ("nginx.conf", "websocket"),
        ("haproxy.cfg", "raw"),
        pytest.param("nginx.conf", "raw", marks=pytest.mark.soak),
        pytest.param("haproxy.cfg", "websocket", marks=pytest.mark.soak),
    ],
)
def test_members_join_and_clients_write_below_a_prefix(
    behind: Behind, template: str, carrier: str
) -> None:
    # n3 joins through n2, a follower: its redirect to the leader must lead below the prefix again.
    cluster, _ = behind(
        template, options=("--root-path", "/app1", "--carrier", carrier), prefix="/app1"
    )
    first, second, _ = cluster.nodes
    token_file = str(cluster.directory / "token")

    def kv(*arguments: str) -> str:
        done = run_cli(
            "kv", *arguments, "--url", cluster.public_url(second), "--token-file", token_file
        )
        assert done.returncode == 0, done.stderr
        return done.stdout

    kv("put", KEY, "value")
    assert kv("get", KEY) == "value"
    assert httpx.get(f"{cluster.public_url(first)}/healthz", trust_env=False).status_code == 200
    assert httpx.get(f"{cluster.public_url(first)}/status", trust_env=False).status_code == 401
    asyncio.run(check_client(cluster))


async def check_client(cluster: ProxiedCluster) -> None:
    first, second, third = cluster.nodes
    async with KVClient([cluster.public_url(first)], token=cluster.token, timeout=20.0) as client:
        assert [item.key async for item in client.list()] == [KEY]  # as it was written
        assert set(client.urls) == {cluster.public_url(n) for n in (first, second, third)}
        first.kill()  # the proxy's 502 or 503 is no answer about the key
        assert await client.get(KEY) == b"value"
        assert await client.get("no such key") is None
    wrong = cluster.public_url(second).replace("/app1", "/app2")
    async with KVClient([wrong], token=cluster.token, timeout=2.0) as client:
        with pytest.raises(ServiceError, match="404"):
            await client.get(KEY)
