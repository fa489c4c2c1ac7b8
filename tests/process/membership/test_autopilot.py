"""A process that is gone for good is replaced, and removed by itself."""

import shutil
from collections.abc import Callable
from typing import Any

from harness.servers.processes import ServeCluster, ServeProcess, run_cli
from harness.waiting import wait_until

ClusterFactory = Callable[..., ServeCluster]


def test_a_dead_server_is_removed_after_its_replacement_has_joined(
    clusters: ClusterFactory,
) -> None:
    cluster = clusters(3, ("--cleanup-dead-servers", "--dead-server-last-contact-threshold", "2.5"))
    leader = cluster.start_all()
    n2, n3 = (node for node in cluster.nodes if node is not leader)

    def health() -> dict[str, Any]:
        """Only the leader has it, and on a busy machine that may be another node by now."""
        return wait_until(lambda: (cluster.status(cluster.leader()) or {}).get("health"))

    def silent() -> float:
        return max(float(server["silent_for"]) for server in health()["servers"])

    wait_until(lambda: health()["healthy"], "the leader has heard from both")
    n3.kill()

    wait_until(lambda: silent() >= 2.5, f"{n3.id} is dead")
    status_output = run_cli("status", "--url", n2.url).stdout
    (line,) = [line for line in status_output.splitlines() if line.startswith(f"{n3.id}  ")]
    assert "connection refused" in line
    assert n3.id in members(cluster, leader), "of three none can be spared"

    n4 = cluster.add()
    cluster.start(n4)
    wait_until(lambda: members(cluster, leader) == {leader.id, n2.id, n4.id}, "it is removed")
    assert cluster.http.put(f"{n4.url}/kv/k", content=b"v").status_code == 204
    wait_until(lambda: f"autopilot removes {n3.id}" in cluster.logs(), "the removal is logged")

    shutil.rmtree(n3.data_dir)
    cluster.start(n3)
    cluster.wait_until_whole()
    assert cluster.http.get(f"{n3.url}/kv/k").text == "v"


def members(cluster: ServeCluster, node: ServeProcess) -> set[str]:
    status = cluster.status(node)
    return {server["id"] for server in status["servers"]} if status else set()
