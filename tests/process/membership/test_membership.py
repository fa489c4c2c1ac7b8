"""Members come and go: through a follower, by leaving, under another leader, with a token."""

import http.client
import shutil
from collections.abc import Callable
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import pytest

from harness.clocks.idleness import idle_seconds_until_exit
from harness.faults.hostile_clients import FaultyMember
from harness.servers.processes import ServeCluster, ServeProcess, run_cli
from harness.waiting import wait_until

ClusterFactory = Callable[..., ServeCluster]


def raw(method: str, url: str, headers: dict[str, str] | None = None) -> http.client.HTTPResponse:
    """One request, redirects not followed."""
    parts = urlsplit(url)
    connection = http.client.HTTPConnection(parts.netloc, timeout=15)
    try:
        connection.request(method, f"{parts.path}?{parts.query}", headers=headers or {})
        answer = connection.getresponse()
        answer.read()
        return answer
    finally:
        connection.close()


def members(cluster: ServeCluster, node: ServeProcess) -> set[str]:
    status = cluster.status(node)
    return {server["id"] for server in status["servers"]} if status else set()


def put(cluster: ServeCluster, node: ServeProcess, key: str, **options: Any) -> int:
    return cluster.http.put(f"{node.url}/kv/{key}", content=key.encode(), **options).status_code


def test_a_follower_redirects_a_join_to_the_leader(patient_cluster: ServeCluster) -> None:
    cluster = patient_cluster
    leader = cluster.leader()
    follower = next(node for node in cluster.nodes if node is not leader)
    query = "id=n4&address=127.0.0.1:1"
    answer = FaultyMember(cluster.secret_file, "n4").request(follower.address, "POST", query)
    assert answer.startswith(b"HTTP/1.1 308")
    assert f"location: {leader.url}/raft?{query}\r\n".encode() in answer.replace(b"Loc", b"loc")


def test_a_follower_leaves_and_comes_back(cluster: ServeCluster) -> None:
    n3 = cluster["n3"]
    assert put(cluster, n3, "before") == 204
    left = cluster.administer("leave", n3)
    assert (left.returncode, left.stdout) == (0, "n3 has left its cluster\n"), left.stderr
    assert n3.process is not None
    assert idle_seconds_until_exit(n3.process) < 5
    assert n3.process.returncode == 0
    assert "n3 has left its cluster" in n3.output()
    assert cluster.leader().id in members(cluster, cluster["n1"]) == {"n1", "n2"}
    assert put(cluster, cluster["n1"], "meanwhile") == 204

    shutil.rmtree(n3.data_dir)  # with its data it would stay out
    cluster.start(n3)
    cluster.wait_until_whole()
    for key in ("before", "meanwhile"):
        assert cluster.http.get(f"{n3.url}/kv/{key}").text == key


def test_the_leader_leaves_itself_and_comes_back(cluster: ServeCluster) -> None:
    leader = cluster.leader()
    assert put(cluster, leader, "before") == 204
    left = cluster.administer("leave", leader)
    assert left.returncode == 0, left.stderr
    assert leader.process is not None
    assert idle_seconds_until_exit(leader.process) < 5
    assert leader.process.returncode == 0
    assert "Traceback" not in leader.output()

    successor = cluster.wait_until_whole()
    assert leader.id not in members(cluster, successor)
    assert put(cluster, successor, "after") == 204
    shutil.rmtree(leader.data_dir)
    cluster.start(leader)
    cluster.wait_until_whole()
    assert len(members(cluster, leader)) == 3
    assert cluster.http.get(f"{leader.url}/kv/after").text == "after"


def test_one_that_left_and_restarts_with_its_data_stays_out_and_harms_nobody(
    patient_cluster: ServeCluster,
) -> None:
    """S53: a removed server does not disturb."""
    cluster = patient_cluster
    n3 = cluster["n3"]
    assert cluster.administer("leave", n3).returncode == 0
    assert n3.process is not None
    assert idle_seconds_until_exit(n3.process) < 5
    cluster.wait_until_whole()  # n3 may have been the leader
    term = (cluster.status(cluster["n1"]) or {})["term"]
    cluster.start(n3)
    wait_until(lambda: cluster.status(n3), "n3 serves")
    for number in range(20):
        assert put(cluster, cluster["n2"], f"calm-{number}") == 204
    assert members(cluster, cluster["n1"]) == {"n1", "n2"}
    assert (cluster.status(cluster["n1"]) or {})["term"] == term
    assert "n3 left its cluster, or was removed. To add it again" in n3.output()
    assert (cluster.status(n3) or {})["member"] is False
    status_output = run_cli("status", "--url", n3.url).stdout
    assert "n3 is not a member of a cluster" in status_output
    assert "To add it again" in status_output


def test_status_tells_of_every_member_and_marks_who_does_not_answer(
    patient_cluster: ServeCluster,
) -> None:
    cluster = patient_cluster
    leader = cluster.leader()
    follower, dead = (node for node in cluster.nodes if node is not leader)
    dead.kill()
    status_output = run_cli("status", "--url", follower.address, timeout=20)  # http is understood
    assert (status_output.returncode, status_output.stderr) == (3, "")
    rows = {line.split()[0]: line.split()[1:] for line in status_output.stdout.splitlines()[3:6]}
    assert rows[leader.id][:2] == [leader.address, "leader"]
    assert rows[follower.id][:2] == [follower.address, "follower"]
    assert rows[dead.id][:2] == [dead.address, "-"]
    assert "connection refused" in " ".join(rows[dead.id])


@pytest.fixture
def guarded(clusters: ClusterFactory, tmp_path: Path) -> ServeCluster:
    token = tmp_path / "token"
    token.write_text("the-right-long-token\n")
    cluster = clusters(
        2, ("--token-file", str(token)), {"Authorization": "Bearer the-right-long-token"}
    )
    cluster.start_all()
    return cluster


def test_the_token_guards_everything_but_healthz(guarded: ServeCluster, tmp_path: Path) -> None:
    n1, n2 = guarded.nodes
    assert put(guarded, n2, "secret") == 204
    wrong: list[dict[str, str]] = [{}, {"Authorization": "Bearer wrong"}]
    for headers in wrong:
        for node in (n1, n2):
            for method, path in (
                ("GET", "/kv/secret"),
                ("PUT", "/kv/secret"),
                ("DELETE", "/kv/secret"),
                ("GET", "/kv"),
                ("GET", "/status"),
            ):
                answer = raw(method, f"{node.url}{path}", headers)
                assert answer.status == 401, (method, path, headers)
                assert answer.getheader("www-authenticate") == "Bearer"
            assert raw("GET", f"{node.url}/healthz", headers).status == 200
    assert guarded.http.get(f"{n1.url}/kv/secret").text == "secret"

    right = tmp_path / "token"
    bad = tmp_path / "bad"
    bad.write_text("a-wrong-long-token")
    for option, code in (
        (("--token-file", str(right)), 0),
        (("--token-file", str(bad)), 1),
        ((), 1),
    ):
        done = run_cli("kv", "get", "secret", "--url", n2.url, *option)
        assert done.returncode == code
        assert done.stdout == ("secret" if code == 0 else "")
        assert len(done.stderr.splitlines()) == code


def test_a_joiner_without_the_secret_is_refused_and_the_cluster_unchanged(
    cluster: ServeCluster, tmp_path: Path
) -> None:
    stranger = cluster.add()
    (tmp_path / "other").write_text(run_cli("secret").stdout)
    cluster.start(stranger, "--secret-file", str(tmp_path / "other"))
    wait_until(
        lambda: "both servers have the same secret" in stranger.output(), "the reason is logged"
    )
    assert members(cluster, cluster.leader()) == {"n1", "n2", "n3"}
    stranger.terminate()
