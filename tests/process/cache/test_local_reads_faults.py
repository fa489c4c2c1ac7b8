"""Histories of Django's cache on gunicorn hosts are linearizable, while tables answer the reads.

Each fault hits a host that holds a lease, and whose workers read on.
"""

import asyncio
import random
import signal
import sys
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager

import pytest

from harness.chaos.network import links_between
from harness.hosts import Hosts, gunicorn, kill, paused
from harness.hosts.cache_load import CacheLoad
from harness.hosts.local_reads import WSGI, explained, figures, wait_for_hits
from harness.hosts.relays import MemberRelays
from harness.waiting import until, wait_until

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="only Linux has local reads")

FAULT_SECONDS = 0.2
"""A fault lasts so long after a write, which is longer than a lease."""
HITS_BEFORE_FAULT = 100

NODE = "node = Node(Ledger)"
NODE_WITHOUT_BARS = f"""{NODE}
from unittest import mock
mock.patch("rafthttp.raft.core.lease_delays.Delays.is_barred", lambda *_: False).start()"""
"""A follower that keeps delaying writes gets no lease for as long as that lasts.

On a busy machine, that can be as long as the load runs. Safety must not depend on such a bar.
"""


class Scene:
    """The parts that the hosts have in one fault. The witness is a follower that stays well."""

    def __init__(self, hosts, relays, role):
        self.hosts, self.relays, self.leader = hosts, relays, hosts.leader()
        self.witness, follower, *self.rest = random.sample(
            hosts.others(self.leader), len(hosts) - 1
        )
        self.victim = self.leader if role == "leader" else follower
        self.member = self.victim.member()


@contextmanager
def killed(scene):
    kill(scene.member)
    yield
    scene.victim.member(other_than=scene.member)


def stopped(scene):
    return paused(scene.member)


@contextmanager
def stopped_during_a_transfer(scene):
    """The victim renews until the election, so the next leader gets a write within that lease."""
    heir = scene.witness
    with heir.log.open("rb") as log, ThreadPoolExecutor(1) as pool:
        log.read()
        transfer = pool.submit(
            scene.hosts.administer, lambda one: one.transfer(scene.leader.address, heir.id, 5)
        )
        asyncio.run(until(lambda: b"leads in term" in log.read() or transfer.done()))
        with paused(scene.member):
            yield


@contextmanager
def cut_off(scene):
    """Of five members, the victim keeps one on its side."""
    hosts = list(scene.hosts)
    minority = {hosts.index(host) for host in (scene.victim, *scene.rest[:1])}
    scene.relays.cut(links_between(minority, {*range(len(hosts))} - minority))
    try:
        yield
        wait_until(lambda: scene.victim.request("GET", "/raft/readyz").status == 503, "the split")
    finally:
        scene.relays.heal()


@contextmanager
def reloaded(scene):
    """HUP replaces the workers, and with new code also the member."""
    scene.victim.edit("shared.py", 'return "one', 'return "one more')
    scene.victim.send(signal.SIGHUP)
    scene.victim.member(other_than=scene.member)
    yield


@contextmanager
def crashed(scene):
    scene.victim.crash()
    yield
    scene.victim.start()


TRANSFER = (stopped_during_a_transfer, "follower")
"""On a busy machine, only about one in ten is fast enough to show a leader that does not wait."""
SHORT = [
    (stopped, "follower"),
    TRANSFER,
    (stopped, "leader"),
    (cut_off, "follower"),
    (killed, "leader"),
    (reloaded, "follower"),
]
ALL = [
    (fault, role)
    for role in ("follower", "leader")
    for fault in (stopped, killed, cut_off, reloaded, crashed)
] + [TRANSFER] * 3


def run_fault(hosts, relays, fault, role):
    """Check the history around one fault, and return its counts."""
    before = {host: figures(host).hits for host in hosts}
    with CacheLoad(hosts) as load:
        scene = Scene(hosts, relays, role)
        victim = scene.victim

        def reads_its_table():
            now = figures(victim)
            return now.lease and now.hits >= before[victim] + HITS_BEFORE_FAULT and now.hits

        with explained(victim):
            hits = wait_until(reads_its_table, f"the table of {victim} answers many reads")
        with fault(scene):
            load.change_quiet_key(scene.witness)
            time.sleep(FAULT_SECONDS)
        load.wait_for_more()
        wait_for_hits(victim)
    load.check()
    if victim.member() != scene.member:  # the new one counts from 0
        before[victim] -= hits
    return load.counts + Counter(faults=1, hits=sum(figures(h).hits - before[h] for h in hosts))


@pytest.mark.parametrize(
    ("size", "workers", "faults"),
    [
        pytest.param(3, 1, SHORT, id="three"),
        pytest.param(3, 1, [TRANSFER] * 30, id="transfers", marks=pytest.mark.soak),
        pytest.param(3, 2, ALL * 2, id="three-long", marks=pytest.mark.soak),
        pytest.param(5, 2, ALL * 2, id="five-long", marks=pytest.mark.soak),
    ],
)
def test_no_read_is_stale_under_kills_stops_and_splits(tmp_path, size, workers, faults):
    server = gunicorn("-k", "gthread", "--threads", "8", app=WSGI, workers=workers)
    variables = {"REFRESH_AFTER": "60"}
    counts = Counter()
    with (
        closing(MemberRelays(size)) as relays,
        Hosts(tmp_path, server, size, relays=relays, variables=variables, starts=False) as hosts,
    ):
        for host in hosts:
            host.edit("shared.py", NODE, NODE_WITHOUT_BARS)
        hosts.start()
        for fault, role in faults:
            print(time.strftime("%X"), f"a {role} is {fault.__name__}")
            counts += run_fault(hosts, relays, fault, role)
            print(dict(counts))
    assert all(counts[method] for method in ("set", "delete", "get", "get_many", "left out"))
