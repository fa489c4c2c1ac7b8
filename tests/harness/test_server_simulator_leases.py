"""What host leases cost and when members get them, in virtual time with the default timeouts."""

import asyncio
import logging
import random
from contextlib import suppress
from dataclasses import replace

import pytest

from harness.server_simulator.application import DefaultHosts
from harness.server_simulator.cache import cluster_state
from harness.server_simulator.local_reads import Tally, has_hit
from harness.server_simulator.runs import simulated
from harness.suite.sizes import some_quick
from rafthttp import RaftError
from rafthttp.features.cache.local import sharing
from rafthttp.raft.raft import leases_of

PROMPT_SECONDS = 0.015
"""Each step over the network or to a disk takes up to 1 ms."""


def write(node):
    return node.cache.namespace("sessions").set("written", 1)


class Site(DefaultHosts):
    """Three hosts, of which those in `reading` read one key again and again."""

    def __init__(self, loop, rng, local_reads):
        super().__init__(loop, rng, lambda host: host.new_node(Tally), self.read)
        self.local_reads = local_reads
        self.reading = list(self.all)

    async def read(self, host, node):
        cache = node.cache.namespace("sessions", local_reads=self.local_reads)
        while True:
            if host in self.reading:
                with suppress(RaftError):
                    await cache.get("read")
            await asyncio.sleep(0.1)

    def has_lease(self, host):
        return has_hit(self.loop, host, "sessions", ("read",))

    async def wait_for_leases(self):
        began = self.loop.now
        await self.until(lambda: all(map(self.has_lease, self.reading)), "all readers have hits")
        return self.loop.now - began

    async def reason(self, asked, host):
        """Return why a host has no lease, as the overview of another says."""
        overview = await asked.spawn(asked.node.overview())
        return next(shown.reason for shown in overview.cache.local_reads if shown.id == host.id)

    async def seconds_of(self, host, call):
        began = self.loop.now
        await host.spawn(call(host.node))
        return self.loop.now - began

    async def stalls(self, host, seconds):
        """Write for some time, and return the durations of the writes that were not prompt."""
        ends, durations = self.loop.now + seconds, []
        while self.loop.now < ends:
            durations.append(await self.seconds_of(host, write))
            await asyncio.sleep(0.02)
        return [one for one in durations if one > PROMPT_SECONDS]


@pytest.fixture(params=[0, *(pytest.param(seed, marks=pytest.mark.soak) for seed in range(1, 10))])
def run(request):
    """Return a function that passes a running site, its leader and a follower to a scenario."""

    async def main(site, scenario):
        leader = await site.start()
        await site.seconds_of(leader, write)
        if site.local_reads:
            await site.wait_for_leases()
        await site.stalls(leader, site.rng.uniform(0.1, 0.2))
        await scenario(site, leader, next(host for host in site.all if host is not leader))

    def run(scenario, *, local_reads=True):
        rng = random.Random(request.param)
        with simulated(rng, request.node.name) as loop:
            logging.getLogger("rafthttp").setLevel(logging.WARNING)
            loop.run(main(Site(loop, rng, local_reads), scenario))

    return run


def kill(_site, host):
    host.crash()


def power_off(_site, host):
    host.crash(silent=True)


def freeze(site, host):
    site.loop.pause(host.process)


def hang_its_disk(site, host):
    host.disk.hung_until = site.loop.now + 10


@pytest.mark.parametrize("fault", some_quick([kill, power_off, freeze, hang_its_disk], every=4))
def test_a_lost_holder_stalls_writes_once(run, fault):
    async def scenario(site, leader, follower):
        fault(site, follower)
        (stall,) = await site.stalls(leader, 1)
        assert 0.05 < stall <= 0.15

    run(scenario)


def slow_disk(patch, _site, host):
    patch.setattr(host.disk, "busy", lambda: 0.03)


def distance(patch, site, host):
    for other in site.all:
        patch.setitem(site.network.distances, (host.host, other.host), 0.01)
        patch.setitem(site.network.distances, (other.host, host.host), 0.01)


@pytest.mark.wide
@pytest.mark.parametrize("is_idle", [False, True])
@pytest.mark.parametrize("fault", [slow_disk, distance])
def test_a_slow_member_has_no_lease_until_it_is_mended(run, caplog, fault, is_idle):
    async def scenario(site, leader, follower):
        site.reading = [follower]
        with pytest.MonkeyPatch.context() as patch:
            fault(patch, site, follower)
            assert 0 < sum(await site.stalls(leader, 0.5)) < 0.25
            for _ in range(30):
                assert not site.has_lease(follower)
                assert is_idle or await site.stalls(leader, 0.05) == []
                await asyncio.sleep(0.4)
            assert await site.stalls(leader, 0.1) == []
        (warning,) = (text for text in caplog.messages if "gets no lease" in text)
        assert warning.startswith(follower.id)
        assert "Check its disk and network" in warning
        assert is_idle or await site.stalls(leader, 0.2) == []
        assert await site.wait_for_leases() < (8.5 if is_idle else 2.5)

    run(scenario)


async def throttle(site, host, pauses):
    for _ in range(pauses):
        site.loop.pause(host.process)
        await asyncio.sleep(0.05)
        site.loop.resume(host.process)
        await asyncio.sleep(0.15)


@pytest.mark.wide
def test_a_throttled_follower_has_no_lease_until_it_recovers(run):
    async def scenario(site, leader, follower):
        stalls, _ = await asyncio.gather(site.stalls(leader, 6), throttle(site, follower, 30))
        assert 0 < len(stalls) <= 8
        assert "delayed writes repeatedly" in await site.reason(leader, follower)
        assert [host for host in site.all if not site.has_lease(host)] == [follower]
        assert await site.wait_for_leases() < 3.5

    run(scenario)


@pytest.mark.wide
def test_a_member_without_a_quorum_says_that_it_knows_no_leader(run):
    async def scenario(site, _leader, follower):
        for host in site.all:
            if host is not follower:
                host.crash()
        await asyncio.sleep(4)
        assert await site.reason(follower, follower) == "it knows no leader"

    run(scenario)


@pytest.mark.wide
def test_a_restarted_holder_soon_has_its_lease_again(run):
    async def scenario(site, leader, follower):
        follower.crash()
        assert await site.stalls(leader, 0.2)
        follower.start()
        assert await site.wait_for_leases() < 1

    run(scenario)


@pytest.mark.wide
def test_a_host_with_rare_reads_has_no_lease_until_it_becomes_busy(run):
    async def scenario(site, leader, follower):
        cache = follower.node.cache.namespace("sessions", local_reads=True)
        leases = leases_of(leader.raft)
        site.reading = []
        grants = []
        for _ in range(5):
            before = leases.granted_count
            for _ in range(3):
                await follower.spawn(cache.get("read"))
            await asyncio.sleep(7)
            grants.append(leases.granted_count - before)
        assert grants[2:] == [0, 0, 0]
        assert "too rarely" in await site.reason(leader, follower)
        began = site.loop.now
        while not site.has_lease(follower):
            await follower.spawn(cache.get("read"))
        assert site.loop.now - began < 0.2

    run(scenario)


@pytest.mark.wide
def test_only_writes_to_shared_namespaces_wait_for_a_dead_holder(run):
    async def lock(node):
        async with node.lock("lock"):
            pass

    calls = [
        lambda node: node.cache.incr("counter"),
        lambda node: node.enqueue("task"),
        lambda node: node.publish("news", 1),
        lambda node: node.call(Tally.add),
        lock,
    ]

    async def scenario(site, leader, follower):
        follower.crash()
        assert max([await site.seconds_of(leader, call) for call in calls]) < PROMPT_SECONDS
        assert await site.seconds_of(leader, write) > 0.03

    run(scenario)


@pytest.mark.wide
def test_a_crashed_leader_is_replaced_within_300_ms(run):
    async def scenario(site, leader, follower):
        leader.crash()
        assert 0.1 < await site.seconds_of(follower, write) <= 0.3
        site.reading.remove(leader)
        assert await site.wait_for_leases() < 0.5

    run(scenario)


@pytest.mark.wide
def test_an_orderly_stop_of_a_holder_stalls_no_write(run):
    async def scenario(site, leader, follower):
        site.reading.remove(follower)
        stopping = follower.spawn(follower.stop())
        assert await site.stalls(leader, 0.5) == []
        stopping.result()

    run(scenario)


@pytest.mark.wide
@pytest.mark.parametrize("local_reads", [False, True])
def test_a_new_leader_waits_only_in_a_cluster_with_local_reads(run, local_reads):
    async def scenario(site, leader, _follower):
        leader.crash()
        elected = await site.until(site.leading, "another server leads")
        assert (await site.seconds_of(elected, write) > PROMPT_SECONDS) == local_reads

    run(scenario, local_reads=local_reads)


@pytest.mark.wide
@pytest.mark.parametrize("local_reads", [False, True])
def test_a_start_waits_only_in_a_cluster_with_local_reads(run, local_reads):
    async def scenario(site, leader, follower):
        follower.crash()
        follower.start()
        began, last = site.loop.now, leader.raft.last_index
        await site.seconds_of(leader, lambda node: node.call(Tally.add))
        await site.until(lambda: follower.disk.store.last_index() > last, "it stores an entry")
        assert (site.loop.now - began > 0.1) == local_reads

    run(scenario, local_reads=local_reads)


@pytest.mark.wide
def test_only_hosts_with_readers_renew_their_leases(run):
    async def scenario(site, leader, follower):
        leases = leases_of(leader.raft)
        for site.reading in ([follower], []):
            await asyncio.sleep(6)
            before = leases.granted_count
            await asyncio.sleep(1)
            assert leases.granted_count - before == pytest.approx(30 * len(site.reading), rel=0.1)
            assert list(filter(site.has_lease, site.all)) == site.reading
        follower.crash()
        assert await site.stalls(leader, 0.1) == []

    run(scenario)


@pytest.mark.wide
def test_sharing_ends_after_an_unused_period_and_comes_back(run, monkeypatch):
    async def scenario(site, _leader, follower):
        state = cluster_state(follower.node)  # it asks for sharing only once it knows of the end
        site.reading = [follower]
        for _ in range(50):
            await asyncio.sleep(0.1)
            assert site.has_lease(follower)
        site.reading = []
        await site.until(lambda: not state.shared_namespaces, "the sharing ends")
        site.reading = [follower]
        assert await site.wait_for_leases() < 0.5

    monkeypatch.setattr(sharing, "_UNUSED_SECONDS", 2.0)
    run(scenario)


@pytest.mark.wide
def test_a_lease_serves_no_key_that_expired_while_all_were_down(run):
    async def scenario(site, leader, _follower):
        await leader.spawn(leader.node.cache.namespace("sessions").set("key", 1, ttl=60))
        site.reading = []
        await asyncio.sleep(0.1)
        for host in site.all:
            host.crash()
        await asyncio.sleep(600)
        leader.date_error = -3600
        leader.config = replace(
            leader.config, heartbeat_timeout=0.2, election_timeout=0.2, leader_lease_timeout=0.2
        )
        assert await site.start() is leader
        await asyncio.sleep(0.3)
        cache = leader.node.cache.namespace("sessions", local_reads=True)
        await leader.spawn(cache.get("other", stale=True))
        await site.until(lambda: has_hit(site.loop, leader, "sessions", ()), "it has a lease")
        assert await leader.spawn(cache.get("key")) is None

    run(scenario)
