"""A cluster recovers while more requests than there are workers wait for it at every host."""

import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from pathlib import Path

import pytest

from harness.hosts import Hosts, gunicorn
from harness.hosts.history import check_statuses, check_writes
from harness.hosts.load import Load
from harness.servers.error_ids import details
from harness.waiting import wait_until

REFUSAL = "no worker of this host is free"
STARTED = "the member runs in process"
WRITERS = 12
"""For each host. Without refusals, a request would wait 10 s for every worker's share of them."""
RECOVERY_SECONDS_MAX = 30
"""It takes some seconds on a quiet machine."""

soak = pytest.mark.soak
ONE, THREE = gunicorn(workers=1), gunicorn(workers=3)
THREADS = gunicorn("--threads", "2", workers=1)


def processor_waits(pids):
    """Return how many seconds each process has waited for a processor. Only Linux reports it."""
    seconds = Counter()
    for pid in pids:
        with suppress(FileNotFoundError, ProcessLookupError):
            seconds[pid] = int(Path(f"/proc/{pid}/schedstat").read_text().split()[1]) / 1e9
    return seconds


@contextmanager
def promptly(hosts):
    """Limit the block's time, less the machine's delay. Saturated hosts have no idle time."""
    pids = [pid for host in hosts for pid in host.processes()]
    waits_before = processor_waits(pids)
    began = time.monotonic()
    yield
    delay = max((processor_waits(pids) - waits_before).values(), default=0)
    assert time.monotonic() - began - delay < RECOVERY_SECONDS_MAX


def is_refused(host, load):
    texts, log = {call.reply.text for call in list(load.calls)}, host.output()
    return any(REFUSAL in details(text, log) for text in texts)


def restart_all(hosts, load):
    for host in hosts:
        host.crash()
    for host in hosts:
        host.start()
    for host in hosts:
        host.wait_for_output(STARTED, 2)
    with promptly(hosts):
        load.wait_for_more()


def lose_quorum(hosts, load):
    """Crash two hosts, and start one of them again. The two that run then need each other."""
    left = hosts.others(hosts.leader())[0]
    first, second = hosts.others(left)
    first.crash()
    second.crash()
    with promptly(hosts):
        wait_until(lambda: is_refused(left, load), "a call is refused")
        assert left.request("GET", "/raft/healthz").status == 200
    first.start()
    first.wait_for_output(STARTED, 2)
    with promptly(hosts):
        since = time.monotonic()
        wait_until(
            lambda: any(one.reply.status == 200 and one.called > since for one in load.calls)
        )
    second.start()
    load.wait_for_more()
    assert REFUSAL in left.output()


@pytest.mark.parametrize(
    ("server", "fault"),
    [
        pytest.param(ONE, lose_quorum, id="1-quorum"),
        pytest.param(THREE, lose_quorum, id="3-quorum", marks=soak),
        pytest.param(THREADS, lose_quorum, id="threads-quorum", marks=soak),
        pytest.param(ONE, restart_all, id="1-cold", marks=soak),
        pytest.param(THREE, restart_all, id="3-cold", marks=soak),
    ],
)
def test_saturated_hosts_recover(tmp_path, server, fault):
    with Hosts(tmp_path, server) as hosts:
        with Load([*hosts] * WRITERS, gives_way=False) as load:
            fault(hosts, load)
        # The search for a linearization of so many concurrent writers can take minutes.
        check_statuses(load.calls)
        for host in hosts:
            check_writes(load.calls, host.read())


@soak
def test_a_call_waits_for_a_quorum_while_another_worker_is_free(tmp_path):
    with Hosts(tmp_path, THREE) as hosts:
        host = hosts[0]
        for other in hosts.others(host):
            other.stop()
        reply = host.try_call("count")
        assert reply.status == 503
        wait_until(lambda: "in time" in details(reply.text, host.output()))
        assert REFUSAL not in host.output()


@soak
def test_the_only_worker_waits_for_a_held_lock_until_the_quorum_is_lost(tmp_path):
    variables = {"LOCK_TTL_SECONDS": "600"}
    with Hosts(tmp_path, ONE, variables=variables) as hosts, ThreadPoolExecutor() as pool:
        holder, waiter, third = hosts
        hosts.lead(third)
        pool.submit(holder.request, "POST", "/hold/6")
        wait_until(hosts.holds_file.exists)
        assert waiter.request("POST", "/hold/0").status == 200

        size_bytes = hosts.holds_file.stat().st_size
        pool.submit(holder.request, "POST", "/hold/600")
        wait_until(lambda: hosts.holds_file.stat().st_size > size_bytes)
        waiting = pool.submit(waiter.request, "POST", "/hold/0")
        wait_until(lambda: waiter.request("GET", "/process", timeout=2).status != 200)
        holder.crash()
        third.crash()
        assert waiting.result().status == 503
        wait_until(lambda: REFUSAL in details(waiting.result().text, waiter.output()))
