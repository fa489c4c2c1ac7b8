"""Processes of which only three vote, and whose voters are killed."""

import itertools
import json
import threading
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path

import httpx
import pytest

from harness.servers.processes import ServeCluster, ServeProcess, run_cli
from harness.waiting import wait_until
from rafthttp.member.membership.form_cluster import form_cluster

pytestmark = pytest.mark.wide


def voters(cluster: ServeCluster) -> list[ServeProcess]:
    status = cluster.status(cluster.leader()) or {"servers": []}
    return [cluster[one["id"]] for one in status["servers"] if one["suffrage"] == "voter"]


def has_three_running_voters(cluster: ServeCluster) -> bool:
    """Return whether three healthy members vote, by a configuration that is committed."""
    status = cluster.status(cluster.leader())
    if status is None or status["health"] is None or status["health"]["failure_tolerance"] != 1:
        return False
    is_committed = status["commit_index"] >= status["configuration_index"]
    return is_committed and [voter.running for voter in voters(cluster)] == [True] * 3


def write(cluster: ServeCluster, acknowledged: list[str], must_stop: threading.Event) -> None:
    """Write through each running member in turn."""
    with httpx.Client(timeout=15, trust_env=False) as client:
        for number, node in enumerate(itertools.cycle(cluster.nodes)):
            if must_stop.wait(0.05):
                return
            key = f"{node.id}-{number}"
            with suppress(httpx.TransportError):
                if client.put(f"{node.url}/kv/{key}", content=key).status_code == 204:
                    acknowledged.append(key)


@pytest.mark.timeout(600)  # twelve processes share few cores
def test_twelve_members_keep_every_write_while_five_voters_are_killed(
    clusters: Callable[..., ServeCluster],
) -> None:
    cluster = clusters(12, ("--voters", "3", "--voter-replacement-time", "2"))
    for node in cluster.nodes:
        cluster.start(node)
    wait_until(lambda: all(map(cluster.status, cluster.nodes)), "all run", 120)
    wait_until(lambda: has_three_running_voters(cluster), "three of twelve vote")

    acknowledged: list[str] = []
    killed: list[ServeProcess] = []
    must_stop = threading.Event()

    def wait_for_writes_through_all() -> None:
        earlier_count = len(acknowledged)
        running = {node.id for node in cluster.running}
        wait_until(
            lambda: running <= {key.partition("-")[0] for key in acknowledged[earlier_count:]},
            "each member that runs has taken a write",
        )

    with ThreadPoolExecutor() as pool:
        writing = pool.submit(write, cluster, acknowledged, must_stop)
        try:
            for kills_leader in (True, False, True, False, True):
                wait_for_writes_through_all()
                leader = cluster.leader()
                victim = next(one for one in voters(cluster) if (one is leader) == kills_leader)
                victim.kill()
                killed.append(victim)
                wait_until(lambda: has_three_running_voters(cluster), f"{victim.id} is replaced")
            wait_for_writes_through_all()
        finally:
            must_stop.set()
        writing.result()
    assert f"autopilot took the vote from {killed[-1].id}" in cluster.logs()

    for node in killed:
        cluster.start(node)

    def healthy_status() -> str | None:
        result = run_cli("status", "--url", killed[0].url)
        return result.stdout if result.returncode == 0 else None

    status = wait_until(healthy_status, "all twelve are healthy")
    assert "3 of 3 voters healthy; 1 may fail. 9 of 9 nonvoters healthy." in status
    roles = {words[0]: words[2] for words in map(str.split, status.splitlines()) if words[2:]}
    assert [roles[node.id] for node in killed] == ["nonvoter"] * 5
    for node in cluster.nodes:
        listed = cluster.http.get(f"{node.url}/kv", params={"limit": 10_000}).json()
        assert set(acknowledged) <= {item["key"] for item in listed["keys"]}


def test_a_nonvoter_can_be_recovered_after_all_voters_are_lost(
    clusters: Callable[..., ServeCluster], tmp_path: Path
) -> None:
    cluster = clusters(4, ("--voters", "3"))
    form_cluster(cluster.directory, [node.address for node in cluster.nodes])
    for node in cluster.nodes:
        cluster.start(node)
    wait_until(lambda: has_three_running_voters(cluster), "three of four vote")
    lost = voters(cluster)
    (survivor,) = (node for node in cluster.nodes if node not in lost)
    url = f"{survivor.url}/kv/key"
    assert cluster.http.put(url, content="value").status_code == 204
    assert cluster.http.get(url).text == "value"
    for node in lost:
        node.kill()
    survivor.terminate()

    peers = tmp_path / "peers.json"
    peers.write_text(json.dumps([{"id": survivor.id, "address": survivor.address}]))
    recovered = run_cli("recover", "--data-dir", str(survivor.data_dir), "--servers", str(peers))
    assert recovered.returncode == 0, recovered.stderr
    cluster.start(survivor)
    assert cluster.leader() is survivor
    assert cluster.http.get(url).text == "value"
