"""A voter whose data are gone comes back under its id: it is not counted as the same one (S62)."""

import shutil
from collections.abc import Callable

import pytest

from harness.servers.processes import ServeCluster
from harness.waiting import wait_until


@pytest.fixture
def cluster(clusters: Callable[..., ServeCluster]) -> ServeCluster:
    """Three members that give up a request to join after a second, to tell why and ask again."""
    made = clusters(3, ("--timeout", "1"))
    made.start_all()
    return made


def test_a_wiped_follower_elects_no_leader_that_lacks_an_acknowledged_write(
    cluster: ServeCluster,
) -> None:
    """The write is on the leader and on n-wiped only; then one of the two forgets it.

    1. The other follower is down. A write is acknowledged by the leader and `wiped`.
    2. The leader dies, `wiped` loses its data, the other follower comes back without the write.
    3. `wiped` and the other are two of three: did `wiped` vote, they would lead without the write.
    4. The old leader returns: it leads, `wiped` is removed, added anew, caught up and promoted.
    """
    leader = cluster.leader()
    wiped, other = (node for node in cluster.nodes if node is not leader)
    other.kill()
    answer = cluster.http.put(f"{leader.url}/kv/precious", content=b"kept")
    assert answer.status_code == 204
    leader.kill()
    wiped.kill()
    shutil.rmtree(wiped.data_dir)
    cluster.start(other)
    cluster.start(wiped)
    wait_until(lambda: (cluster.status(wiped) or {}).get("join_error"), "the wiped node asks")
    wait_until(lambda: cluster.status(other), "the other follower serves")
    refused = cluster.http.put(f"{other.url}/kv/precious", content=b"lost")
    assert refused.status_code == 503, "a leader without the write was elected"
    for node in (wiped, other):
        assert (cluster.status(node) or {})["state"] != "leader"

    cluster.start(leader)
    cluster.wait_until_whole()
    for node in cluster.nodes:
        assert cluster.http.get(f"{node.url}/kv/precious").text == "kept"
    assert any(f"server {wiped.id} has lost its state" in node.output() for node in cluster.nodes)


def test_a_wiped_node_joins_again_without_help(patient_cluster: ServeCluster) -> None:
    cluster = patient_cluster
    leader = cluster.leader()
    wiped = next(node for node in cluster.nodes if node is not leader)
    assert cluster.http.put(f"{wiped.url}/kv/k", content=b"v").status_code == 204
    wiped.kill()
    shutil.rmtree(wiped.data_dir)
    cluster.start(wiped)
    cluster.wait_until_whole()
    wait_until(
        lambda: cluster.http.get(f"{wiped.url}/kv/k?consistency=stale").text == "v", "the data"
    )
    assert cluster.leader() is leader
    wait_until(lambda: f"{wiped.id}: a member of cluster" in wiped.output(), "it knows of it")


@pytest.mark.gate
def test_a_second_node_under_a_members_id_is_refused(cluster: ServeCluster) -> None:
    """A wrong --id is no reason to take the place of who has it."""
    leader = cluster.leader()
    before = (cluster.status(leader) or {})["servers"]
    stranger = cluster.add()
    stranger.id = next(node.id for node in cluster.nodes if node is not leader)
    cluster.start(stranger)
    wait_until(
        lambda: (
            "give the new server another id (RAFTHTTP_ID) and an empty data directory"
            in ((cluster.status(stranger) or {}).get("join_error") or "")
        ),
        "the refusal",
    )
    assert (cluster.status(leader) or {})["servers"] == before

    stranger.kill()
    stranger.id = "another"
    shutil.rmtree(stranger.data_dir)
    cluster.start(stranger)
    wait_until(lambda: len(cluster.status(leader)["servers"]) > len(before), "the advice works")
