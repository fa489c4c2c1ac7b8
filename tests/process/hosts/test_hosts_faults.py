"""What happens to the workers of the leader's host costs no term, and no call at other hosts."""

import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

import pytest

from harness.hosts import Host, Hosts, gunicorn, kill, paused, single, uvicorn
from harness.hosts.history import check
from harness.hosts.load import Load
from harness.servers.patient import BLOCKED_SECONDS
from harness.waiting import wait_until

# A member hands over after 30 s without a worker, and a busy machine may start none in that time.
NODE_WITHOUT_HAND_OVER = """Node(Ledger)
import rafthttp.node.member_process.automatic as automatic
automatic.HAND_OVER_AFTER_SECONDS = 600"""
UVICORN = uvicorn("--timeout-worker-healthcheck", "20")  # it must not kill a blocked worker
HOLDS_THE_GIL = "a request holds the GIL"
SOAK = pytest.mark.soak


@contextmanager
def patient_hosts(directory, server):
    with Hosts(directory, server, is_patient=True, starts=False) as hosts:
        for host in hosts:
            host.edit("shared.py", "Node(Ledger)", NODE_WITHOUT_HAND_OVER)
        hosts.start()
        yield hosts


@pytest.fixture(scope="module", params=[gunicorn(), UVICORN], ids=["wsgi", "asgi"])
def hosts(request, tmp_path_factory) -> Iterator[Hosts]:
    with patient_hosts(tmp_path_factory.mktemp("hosts"), request.param) as started:
        for host in started:
            host.wait_for_workers()
        yield started


@contextmanager
def unnoticed(hosts: Hosts) -> Iterator[Load]:
    """Let the first host lead, and check that only its own requests notice the block."""
    leader = hosts[0]
    hosts.lead(leader)
    term, member = hosts.term(), leader.member()
    with Load(hosts) as load:
        yield load
        load.wait_for_more()
    check(load.calls, hosts)
    assert leader.members() == [member]
    assert hosts.term() == term
    assert load.failures(but_at=leader) == []


def killed(host: Host, count: int) -> None:
    kill(*host.workers()[:count])
    host.wait_for_workers()


def stopped(host: Host, count: int) -> None:
    with paused(*host.workers()[:count]):
        time.sleep(BLOCKED_SECONDS)


def holding_the_gil(host: Host, count: int) -> None:
    before = host.output().count(HOLDS_THE_GIL)
    with ThreadPoolExecutor(count) as pool:
        blocks = []
        for number in range(1, count + 1):  # one by one, so that each reaches another worker
            blocks.append(pool.submit(host.request, "POST", f"/block/{BLOCKED_SECONDS}"))
            host.wait_for_output(HOLDS_THE_GIL, before + number)
    assert {block.result().status for block in blocks} == {200}


@pytest.mark.parametrize(
    ("fault", "count"),
    [
        (killed, 3),
        (holding_the_gil, 1),
        (stopped, 3),
        pytest.param(holding_the_gil, 3, marks=SOAK),
        pytest.param(stopped, 1, marks=SOAK),
        pytest.param(killed, 1, marks=SOAK),
    ],
)
def test_killed_or_blocked_workers_of_the_leader_cost_no_term_and_no_call_elsewhere(
    hosts: Hosts, fault: Callable[[Host, int], None], count: int
) -> None:
    with unnoticed(hosts):
        fault(hosts[0], count)


@pytest.mark.soak
def test_the_same_block_costs_a_single_process_its_leadership(tmp_path: Path) -> None:
    with patient_hosts(tmp_path, single()) as hosts:
        leader, term = hosts.leader(), hosts.term()
        holding_the_gil(leader, 1)
        assert hosts.term() > term


def test_a_killed_member_is_replaced_by_itself(hosts: Hosts) -> None:
    leader = hosts[0]
    hosts.lead(leader)
    member, workers, term = leader.member(), leader.wait_for_workers(), hosts.term()
    # Nothing is asked of that host before it has a new member.
    with Load(hosts.others(leader)) as load:
        kill(member)
        leader.member(other_than=member)
        leader.wait_ready()
        load.wait_for_more()
    assert load.failures() == []
    assert hosts.term() > term
    assert leader.workers() == workers
    check(load.calls, hosts)


@pytest.mark.timeout(600)
def test_recycled_workers_of_the_leader_cost_no_term_and_no_call_elsewhere(hosts: Hosts) -> None:
    leader, usual = hosts[0], hosts[1].server
    if "gunicorn" in usual.command:
        recycling = gunicorn("--max-requests", "200")
    else:
        # Not `UVICORN`: its health check waits 20 s for a worker that is ending.
        recycling = uvicorn("--limit-max-requests", "200")
    leader.stop()
    leader.start(recycling)
    leader.wait_ready()
    with unnoticed(hosts):
        workers = {*wait_until(lambda: len(found := leader.workers()) == 3 and found)}

        def are_all_recycled() -> bool:
            for _ in range(10):
                leader.request("GET", "/process")
            return not workers & {*leader.workers()}

        assert any(are_all_recycled() for _ in range(1000))
