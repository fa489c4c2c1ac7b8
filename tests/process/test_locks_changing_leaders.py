"""A killed holder's lock is freed while no leader stays long enough to wait for renewals."""

import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor, wait

import pytest

from harness.hosts import Hosts, single
from rafthttp import Client

pytestmark = pytest.mark.process

TTL_SECONDS = 4
HOLDER = f"""
import sys, rafthttp
with rafthttp.Client().lock("x", ttl={TTL_SECONDS}):
    print("held", flush=True)
    sys.stdin.read()
"""


@pytest.mark.timing
def test_a_killed_holders_lock_is_freed_while_leaders_keep_changing(tmp_path, monkeypatch):
    def take():
        with Client() as client, client.lock("x", timeout=30):
            return time.monotonic()

    with Hosts(tmp_path, single()) as hosts, ThreadPoolExecutor() as pool:
        monkeypatch.setenv("RAFTHTTP_MEMBERS", ",".join(host.address for host in hosts))
        monkeypatch.setenv("RAFTHTTP_SECRET_FILE", str(hosts.secret_file))
        pipe = subprocess.PIPE
        with subprocess.Popen([sys.executable, "-c", HOLDER], stdin=pipe, stdout=pipe) as holder:
            assert holder.stdout.readline() == b"held\n"
            holder.kill()
        killed, term, taken, turn = time.monotonic(), hosts.term(), pool.submit(take), 0
        while not taken.done():
            host = hosts[(turn := turn + 1) % len(hosts)]
            hosts.administer(lambda one, host=host: one.transfer(host.address, host.id, 2))
            wait([taken], timeout=0.7)
        seconds, terms = taken.result() - killed, hosts.term() - term
        assert terms > seconds / 2, "a leader has stayed for as long as it waits for renewals"
        assert seconds < TTL_SECONDS + 2 + 3, "the ttl, one wait, and time without a leader"
