"""A change of leader needs no free worker: the members have spare streams."""

import re
import signal
from contextlib import ExitStack

import psutil
import pytest

from harness.hosts import Hosts, gunicorn, kill, paused
from harness.hosts.history import check
from harness.hosts.load import Load
from harness.waiting import wait_until
from rafthttp.member.links.spare_streams import CALL_STREAMS, RAFT_STREAMS

WORKERS = 2
WRITERS = 3 * WORKERS
WRITE = """
from rafthttp import Client
from shared import Ledger, node
Client(node).call(Ledger.put, "key", "value")
"""


def wait_for_spares(hosts):
    def has_spares(host):
        connections = psutil.Process(host.member()).net_connections()
        ports = [one.raddr.port for one in connections if one.status == psutil.CONN_ESTABLISHED]
        spares = RAFT_STREAMS + CALL_STREAMS
        return all(ports.count(other.port) >= spares for other in hosts.others(host))

    wait_until(lambda: all(map(has_spares, hosts)), "all members have spare streams")


def stalls(hosts):
    return sum(host.output().count("was blocked for") for host in hosts)


def kill_member(host):
    kill(host.member())


def reload_new_code(host):
    member = host.member()
    host.edit("shared.py", 'return "one"', 'return "two"')
    host.send(signal.SIGHUP)
    host.member(other_than=member)


def terminate(host):
    host.stop()
    host.start()


@pytest.mark.parametrize(
    "end_leader",
    [
        kill_member,
        pytest.param(reload_new_code, marks=pytest.mark.soak),
        pytest.param(terminate, marks=pytest.mark.soak),
    ],
)
def test_no_write_fails_while_writers_occupy_all_sync_workers(tmp_path, end_leader):
    with Hosts(tmp_path, gunicorn(workers=WORKERS)) as hosts:
        wait_for_spares(hosts)
        leader, term = hosts.leader(), hosts.term()
        others = hosts.others(leader)
        stalls_before = stalls(others)
        with Load(others * WRITERS, gives_way=False) as load:
            end_leader(leader)
            load.wait_for_more(2 * WRITERS)
        leader.wait_ready()
        assert load.failures() == []
        led = re.findall(r"(\w+) leads in term (\d+):", "".join(host.output() for host in hosts))
        elections = len({one for one in led if int(one[1]) > term})
        # Two members need each other, so a busy machine that stops either deposes their leader.
        assert 1 <= elections <= 1 + stalls(others) - stalls_before
        # After a kill, both followers may campaign at once, and split the votes of a term.
        assert end_leader is kill_member or hosts.term() == term + 1
        check(load.calls, hosts)


@pytest.mark.soak
def test_a_leader_is_elected_while_no_worker_runs(tmp_path):
    with Hosts(tmp_path, gunicorn(workers=WORKERS)) as hosts:
        wait_for_spares(hosts)
        leader = hosts.leader()
        others = hosts.others(leader)
        with ExitStack() as stack:
            for host in others:
                host.wait_for_workers()
                stack.enter_context(paused(host.master, *host.workers()))
            leader.crash()
            for host in others:
                done = host.run("-c", WRITE)
                assert done.returncode == 0, done.stderr
