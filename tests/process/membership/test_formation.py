"""Nodes with one list of members form one cluster, whatever happens to them meanwhile."""

from pathlib import Path

import pytest

from harness.chaos.formation import FormingServers, disturb, forming
from harness.servers.processes import ServeProcess
from harness.waiting import wait_until

# What an empty server can do, by the table in src/rafthttp/member/membership/formation.py. One case
# of each runs in `make wide`, and all of them run in `make soak`.
USUAL = [("waits", "separated"), ("forms", "killed"), ("adopts", "emptied"), ("joins", "killed")]
CASES = [
    pytest.param(
        step,
        fault,
        size,
        marks=[] if size == 3 and (step, fault) in USUAL else pytest.mark.soak,
    )
    for step, _ in USUAL
    for fault in ("killed", "emptied", "separated")
    for size in (3, 5)
]


def start_until(servers: FormingServers, step: str) -> ServeProcess:
    """Start the nodes until one of them does this step, and return it."""
    if step == "waits":
        node = servers.nodes[-1]
        servers.start(node)
        wait_until(lambda: "waiting to form or join" in node.output(), "it waits")
        return node
    for node in servers.nodes:
        servers.start(node)
    if step == "forms":
        wait_until(lambda: "asking them once more" in servers.first.output(), "it asks again")
        return servers.first
    wait_until(lambda: "formed cluster" in servers.first.output(), "the first has formed it")
    other = next(node for node in servers.nodes if node is not servers.first)
    if step == "joins":
        servers.wait_until_whole()
        servers.empty(other)
        servers.start(other)
        wait_until(lambda: " to be added" in other.output(), "it asks to be added")
    return other


def is_settled(servers: FormingServers, node: ServeProcess) -> bool:
    """Return whether a node follows a leader, or says for whom it waits."""
    status = servers.status(node)
    return status is not None and bool(status["leader"] or status["join_error"])


@pytest.mark.parametrize(("step", "fault", "size"), CASES)
def test_a_fault_at_each_step_leaves_one_cluster(
    tmp_path: Path, step: str, fault: str, size: int
) -> None:
    with forming(tmp_path, size) as servers:
        node = start_until(servers, step)
        if fault == "separated":
            servers.separate([node])
            for other in servers.nodes:
                if not other.running:
                    servers.start(other)
            wait_until(lambda: all(is_settled(servers, one) for one in servers.nodes), "they wait")
        elif fault == "emptied":
            servers.empty(node)
        else:
            node.kill()
        servers.finish()


@pytest.mark.parametrize(
    "seed", [0, *(pytest.param(seed, marks=pytest.mark.soak) for seed in range(1, 200))]
)
def test_random_faults_leave_one_cluster(tmp_path: Path, seed: int) -> None:
    with forming(tmp_path, 3 if seed % 2 else 5) as servers:
        disturb(servers, seed)
        servers.finish()
