"""Where nodes bind and where they are reached: IPv6, names, an address of its own to advertise."""

import socket
from collections.abc import Iterator
from pathlib import Path

import pytest

from harness.servers.ports import free_ports
from harness.servers.processes import ServeCluster, ServeProcess


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[ServeCluster]:
    """Three nodes that are not started, and whose addresses the test may change."""
    made = ServeCluster(tmp_path / "cluster")
    try:
        yield made
    finally:
        made.close()


def addresses(cluster: ServeCluster, node: ServeProcess) -> set[str]:
    status = cluster.status(node)
    assert status is not None
    return {server["address"] for server in status["servers"]}


def works_after_a_kill(cluster: ServeCluster, leader: ServeProcess) -> None:
    for number, node in enumerate(cluster.nodes):
        assert cluster.http.put(f"{node.url}/kv/k{number}", content=b"v").status_code == 204
    leader.kill()
    survivor = cluster.leader()
    assert cluster.http.get(f"{survivor.url}/kv/k2").content == b"v"


def test_a_cluster_uses_ipv6(cluster: ServeCluster) -> None:
    with socket.socket(socket.AF_INET6) as probe:
        probe.bind(("::1", 0))
    for node in cluster.nodes:
        node.address = f"[::1]:{node.address.rpartition(':')[2]}"
    leader = cluster.start_all()
    assert addresses(cluster, leader) == {node.address for node in cluster.nodes}
    works_after_a_kill(cluster, leader)


def test_nodes_advertise_another_address_than_they_listen_at(cluster: ServeCluster) -> None:
    """Bound to 127.0.0.1, known to the others as localhost."""
    for node in cluster.nodes:
        node.advertised = f"localhost:{node.address.rpartition(':')[2]}"
    leader = cluster.start_all()
    assert addresses(cluster, leader) == {
        f"localhost:{node.address.rpartition(':')[2]}" for node in cluster.nodes
    }
    status = cluster.status(cluster["n2"])
    assert status is not None
    assert status["leader"]["address"].startswith("localhost:")
    works_after_a_kill(cluster, leader)


def test_a_node_that_comes_back_at_another_address_is_followed(cluster: ServeCluster) -> None:
    """S57: it joins again under its id; the configuration follows, its log stays."""
    leader = cluster.start_all()
    moved = next(node for node in cluster.nodes if node is not leader)
    moved.terminate()
    moved.address = f"127.0.0.1:{free_ports(1)[0]}"
    cluster.start(moved)
    leader = cluster.wait_until_whole()
    assert moved.address in addresses(cluster, leader)
    assert cluster.http.put(f"{moved.url}/kv/here", content=b"v").status_code == 204


@pytest.mark.soak
def test_all_nodes_move_one_after_the_other_the_leader_first(cluster: ServeCluster) -> None:
    """Each is killed, and takes the address of the one before it, as a container may."""
    leader = cluster.start_all()
    free = f"127.0.0.1:{free_ports(1)[0]}"
    for node in sorted(cluster.nodes, key=lambda node: node is not leader):
        node.kill()
        node.address, free = free, node.address
        cluster.start(node)
        cluster.wait_until_whole()
        assert cluster.http.put(f"{node.url}/kv/{node.id}", content=b"v").status_code == 204
    leader = cluster.wait_until_whole()
    assert addresses(cluster, leader) == {node.address for node in cluster.nodes}
    works_after_a_kill(cluster, leader)
