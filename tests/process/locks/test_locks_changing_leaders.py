"""A killed holder's lock is freed while no leader stays long enough to wait for renewals.

`harness.server_simulator.changing_leaders` checks how long that takes, in virtual time.
"""

import itertools
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor, wait

from harness.hosts import Hosts, single
from harness.processes.program import Program
from harness.waiting import TIMEOUT_SECONDS, wait_until
from rafthttp import Client

TTL_SECONDS = 4
HOLDER = f"""
import sys, rafthttp
with rafthttp.Client().lock("x", ttl={TTL_SECONDS}):
    print("held", flush=True)
    sys.stdin.read()
"""


def test_a_killed_holders_lock_is_freed_while_leaders_keep_changing(tmp_path, monkeypatch):
    def take():
        with Client() as client, client.lock("x", timeout=TIMEOUT_SECONDS):
            pass

    def transfer():
        host = next(successors)
        return hosts.administer(lambda admin: admin.transfer(host.address, host.id, 2))

    with Hosts(tmp_path, single()) as hosts, ThreadPoolExecutor() as pool:
        monkeypatch.setenv("RAFTHTTP_MEMBERS", ",".join(host.address for host in hosts))
        monkeypatch.setenv("RAFTHTTP_SECRET_FILE", str(hosts.secret_file))
        pipe = subprocess.PIPE
        with Program([sys.executable, "-c", HOLDER], stdin=pipe, stdout=pipe) as holder:
            assert holder.stdout.readline() == b"held\n"
            holder.kill()
        successors = itertools.cycle(hosts)
        terms = []
        taken = pool.submit(take)
        while not taken.done():
            wait_until(transfer, "the next member leads")
            terms.append(hosts.term())
            wait([taken], timeout=0.7)
        assert taken.exception() is None
        assert len(set(terms)) > len(terms) / 2, "the transfers have not changed the leader"
