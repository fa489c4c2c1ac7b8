"""A server that was being added when the leader died still becomes a voter."""

import json
import signal
import urllib.request
from collections.abc import Callable

from harness.servers.processes import ServeCluster, ServeProcess
from harness.waiting import wait_until

ClusterFactory = Callable[..., ServeCluster]


def suffrage(node: ServeProcess, of: ServeProcess) -> str | None:
    with urllib.request.urlopen(f"{node.url}/status", timeout=5) as answer:
        servers = json.load(answer)["servers"]
    return next((s["suffrage"] for s in servers if s["id"] == of.id), None)


def test_the_next_leader_promotes_a_server_that_was_joining(clusters: ClusterFactory) -> None:
    """The next leader finds in its log that the server is joining, and promotes it.

    The new server is paused (SIGSTOP) after it was added. Then the leader is killed, and the new
    server continues. Only that leader has a stabilization time, so the pause cannot come too late.
    """
    cluster = clusters(3)
    leader = cluster["n1"]
    leader.extra = ["--server-stabilization-time", "600"]
    cluster.start_all()
    # The new server needs some time to copy these megabytes, in which it can be paused.
    for number in range(8):
        answer = cluster.http.put(
            f"{leader.url}/kv/big{number}", content=b"x" * (1 << 20), timeout=30
        )
        assert answer.status_code == 204

    cluster.lead(leader)
    n4 = cluster.add()
    cluster.start(n4)
    wait_until(lambda: suffrage(leader, n4) is not None or None, "n4 to be added")
    n4.send(signal.SIGSTOP)
    try:
        assert suffrage(leader, n4) == "staging", "it was promoted before it could be stopped"
        leader.kill()
        successor = cluster.leader()
        assert suffrage(successor, n4) in ("staging", None)
    finally:
        n4.send(signal.SIGCONT)
    wait_until(lambda: suffrage(successor, n4) == "voter" or None, "n4 to be promoted", 60)
    # The new server learns the other members from the log, and asks them whether it was added.
    wait_until(lambda: "n4: a member of cluster" in n4.output() or None, "n4 to know of it")
    cluster.start(leader)
    cluster.wait_until_whole(60)
    assert cluster.http.get(f"{n4.url}/kv/big7", timeout=30).content == b"x" * (1 << 20)
