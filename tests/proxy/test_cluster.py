"""A proxy closes idle connections and is reloaded, and the members behind it keep their leader."""

import asyncio
import threading
import time
from collections.abc import Callable, Generator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import pytest

from harness.servers.proxies import ProxiedCluster, Proxy
from harness.waiting import wait_until
from rafthttp.kv.client import KVClient

RELOADS = 20
IDLE_SECONDS = 2

PROXIES = [
    pytest.param("nginx.conf", "raw", id="nginx-raw"),
    pytest.param("haproxy.cfg", "raw", id="haproxy-raw", marks=pytest.mark.soak),
    pytest.param("haproxy-tcp.cfg", "raw", id="haproxy-tcp-raw"),
    pytest.param("nginx.conf", "websocket", id="nginx-websocket", marks=pytest.mark.soak),
    pytest.param("haproxy.cfg", "websocket", id="haproxy-websocket"),
]
Behind = Callable[..., tuple[ProxiedCluster, Proxy]]


class Writer:
    """Writes small values through the proxy, one after the other; each must be acknowledged."""

    def __init__(self, cluster: ProxiedCluster) -> None:
        self.urls = [cluster.public_url(node) for node in cluster.nodes]
        self.token = cluster.token
        self.acknowledged = 0
        self.stopping = threading.Event()

    async def write(self) -> None:
        async with KVClient(self.urls, token=self.token, timeout=15.0, discover=False) as client:
            while not self.stopping.is_set():
                await client.put(f"key{self.acknowledged}", b"%d" % self.acknowledged)
                self.acknowledged += 1
                await asyncio.sleep(0.02)

    async def check(self) -> None:
        async with KVClient(self.urls, token=self.token, timeout=15.0, discover=False) as client:
            keys = {item.key async for item in client.list("key")}
            assert keys >= {f"key{number}" for number in range(self.acknowledged)}
            last = self.acknowledged - 1
            assert await client.get(f"key{last}") == b"%d" % last


@contextmanager
def writing(cluster: ProxiedCluster) -> Generator[Callable[[], Writer]]:
    """Yields a function that waits for one more acknowledged write."""
    writer = Writer(cluster)
    with ThreadPoolExecutor(1) as pool:
        written = pool.submit(lambda: asyncio.run(writer.write()))

        def one_more() -> Writer:
            before = writer.acknowledged
            wait_until(lambda: writer.acknowledged > before or written.done(), "writes go on")
            if written.done():
                written.result()
            return writer

        try:
            one_more()
            yield one_more
        finally:
            writer.stopping.set()
        written.result()


def assert_same_leader(cluster: ProxiedCluster, leader: str, term: int) -> None:
    assert cluster.terms() == {term}
    assert cluster.leader().id == leader


@pytest.mark.parametrize(("template", "carrier"), PROXIES)
def test_idle_timeouts_and_reloads_of_a_proxy_change_no_leader(
    behind: Behind, template: str, carrier: str
) -> None:
    cluster, proxy = behind(
        template, idle=f"{IDLE_SECONDS}s", options=("--carrier", carrier), is_patient=True
    )
    leader = cluster.wait_until_whole()
    (term,) = cluster.terms()

    cut_idle_streams(cluster, leader.id)
    assert_same_leader(cluster, leader.id, term)

    # Every reload closes all connections of all members at once.
    before = cluster.streams_accepted()
    with writing(cluster) as one_more:
        writer = one_more()
        for _ in range(RELOADS):
            proxy.reload()
            one_more()
    assert cluster.streams_accepted() >= before + 2 * RELOADS
    assert_same_leader(cluster, leader.id, term)
    asyncio.run(writer.check())

    # The proxy still accepts connections for a dead leader. The others have no open connection to
    # each other, because the proxy closed those that were idle.
    leader.kill()
    new = cluster.leader()
    cluster.start(leader)
    assert cluster.wait_until_whole().id == new.id
    asyncio.run(writer.check())


def cut_idle_streams(cluster: ProxiedCluster, leader_id: str) -> None:
    """Wait until the proxy has closed idle connections, and the members have connected again.

    This does not count the new connections, because on a busy machine members also open spare ones.
    """
    followers = [node for node in cluster.nodes if node.id != leader_id]
    time.sleep(IDLE_SECONDS)  # the first stream for heartbeats may open only now
    before = {node.id: cluster.open_streams(node) for node in followers}
    time.sleep(2 * IDLE_SECONDS)

    def has_reconnected() -> bool:
        return all(cluster.open_streams(node) - before[node.id] for node in followers)

    wait_until(has_reconnected, "idle connections were closed and opened again")
    for node in followers:
        # Only the stream for heartbeats is never idle.
        assert len(cluster.open_streams(node) & before[node.id]) == 1
