"""When a client stays with its member and when it leaves, with three members in virtual time."""

import asyncio
import functools
import math
import random
import time
from collections import Counter
from typing import NamedTuple

import pytest

from harness.server_simulator.application import DefaultHosts
from harness.server_simulator.loop import Process
from harness.server_simulator.overload import Numbers
from harness.server_simulator.runs import simulated
from rafthttp import Outcome, RaftError, query
from rafthttp.client.invocation import Invocation
from rafthttp.client.sender import Sender
from rafthttp.client.settings import ClientSettings
from rafthttp.http.outgoing.dial import dial_tcp

pytestmark = pytest.mark.wide

ATTEMPT = 2.0
"""A client leaves a member that is silent for so long."""
SLACK = 0.1
SMALL = 10
LARGE = 300_000

by_size = pytest.mark.parametrize("size", [SMALL, 20_000, LARGE])
by_role = pytest.mark.parametrize("role", ["leader", "follower"])


class Counts(Numbers):
    @query
    def get(self, number: int) -> int:
        return self.applied.get(number, 0)


class Upload(NamedTuple):
    at: float
    address: str
    arguments: bytes


class Site:
    """Three members, and a client that has a session at the `first` of them."""

    def __init__(self, loop, rng):
        async def idle(_host, _node):
            pass

        self.loop = loop
        self.hosts = DefaultHosts(loop, rng, lambda host: host.new_node(Counts), idle)
        self.process = Process("client", "10.0.1.1")
        self.uploads = []

    async def start(self, role, timeout=10.0):
        self.leader = await self.hosts.start()
        followers = [host for host in self.hosts.all if host is not self.leader]
        order = [self.leader, *followers] if role == "leader" else [*followers, self.leader]
        self.first = order[0]
        members = [host.address for host in order]
        settings = ClientSettings(members, None, None, "/raft", None, timeout, dial=dial_tcp())
        self.sender = Sender(settings)
        send_once = self.sender._send_once

        def note_upload(address, request, seconds):
            if hasattr(request, "arguments"):
                self.uploads.append(Upload(self.loop.now, address, request.arguments))
            return send_once(address, request, seconds)

        self.sender._send_once = note_upload
        await self.put(-1)
        await self.get(-1)
        await asyncio.sleep(3)
        await self.put(-2)
        assert {upload.address for upload in self.uploads} == {self.first.address}
        self.uploads.clear()
        self.began = self.loop.now

    @property
    def seconds(self):
        return self.loop.now - self.began

    def spawn(self, work):
        return self.loop.create_task(work, context=self.process.context.copy())

    def call(self, function, *arguments):
        async def send():
            call = Invocation(function, arguments, {}, None)
            deadline = time.monotonic() + self.sender.timeout
            return call.result(await self.sender.send_call(call, deadline))

        return self.spawn(send())

    def put(self, number, size=SMALL):
        return self.call(Counts.put, number, bytes(size))

    def get(self, number):
        return self.call(Counts.get, number)

    async def make_busy(self):
        """Let one write be slow. Until then, a follower takes a late answer for a lost one."""
        for host in self.hosts.all:
            host.disk.hung_until = self.loop.now + 0.6
        await self.put(-3)
        self.uploads.clear()
        self.began = self.loop.now

    def record_log(self):
        """Return the bytes that the leader writes to its log from now on."""
        written = bytearray()
        store = self.leader.disk.store
        write = store.write

        def record(writes):
            runs = [run for log_write in writes for run in log_write.batches]
            written.extend(b"".join(record for run in runs for record in run.records))
            write(writes)

        store.write = record
        return written

    def slow_disks(self, bytes_a_second):
        for host in self.hosts.all:
            host.disk.bytes_a_second = bytes_a_second

    def leaving_times(self):
        """Return when each call first went to another member than the first."""
        times = {}
        for upload in self.uploads:
            if upload.address != self.first.address:
                times.setdefault(upload.arguments, upload.at - self.began)
        return sorted(times.values())

    def count_places(self):
        admission = self.first.node._runner.parts().requests.admission
        return sum(queue.under_way_count + queue.waiting_bytes for queue in admission._queues)


def on_site(test):
    @functools.wraps(test)
    def run(**arguments):
        rng = random.Random(0)
        with simulated(rng, test.__name__, has_small_limits=False) as loop:
            site = arguments["site"] = Site(loop, rng)
            loop.run(run_and_close(site, test(**arguments)))

    async def run_and_close(site, work):
        await work
        await site.spawn(site.sender.close())
        site.hosts.look()

    return run


@pytest.fixture
def site():
    """`on_site` replaces this value."""


@by_role
@pytest.mark.parametrize(("size", "count"), [(4000, 8), (20_000, 8), (LARGE, 4)])
@on_site
async def test_writes_behind_slow_disks_are_uploaded_once_and_written_once(site, role, size, count):
    await site.start(role)
    await site.make_busy()
    written = site.record_log()
    site.slow_disks(count * size / 4)
    values = [(b"value %d " % number).ljust(size) for number in range(count)]
    await asyncio.gather(*(site.call(Counts.put, 0, value) for value in values))
    assert site.seconds > 1.5 * ATTEMPT
    assert Counter(upload.address for upload in site.uploads) == {site.first.address: count}
    assert [written.count(value) for value in values] == [1] * count
    assert site.count_places() == 0


@by_role
@by_size
@on_site
async def test_a_member_that_is_cut_off_gives_its_commands_up_for_another(site, role, size):
    await site.start(role)
    site.hosts.cut_off(site.first)
    await asyncio.gather(site.put(1, size), site.put(2, size))
    assert max(site.leaving_times()) <= ATTEMPT + SLACK
    assert [await site.get(1), await site.get(2)] == [1, 1]


@by_role
@by_size
@on_site
async def test_a_member_that_is_cut_off_while_it_holds_commands_gives_them_up(site, role, size):
    await site.start(role, timeout=20)
    await site.make_busy()
    site.slow_disks(2 * (size + 100) / 6)
    writes = asyncio.gather(site.put(1, size), site.put(2, size))
    await asyncio.sleep(2.5)
    assert not site.leaving_times()
    site.hosts.cut_off(site.first)
    site.slow_disks(math.inf)
    await writes
    assert max(site.leaving_times()) <= 2.5 + ATTEMPT + SLACK
    assert [await site.get(1), await site.get(2)] == [1, 1]


@pytest.mark.parametrize("kind", ["get", "put"])
@on_site
async def test_all_calls_leave_a_frozen_member_after_one_attempt(site, kind):
    await site.start("follower")
    site.loop.pause(site.first.process)
    count = 100 if kind == "get" else 60
    await asyncio.gather(*map(getattr(site, kind), range(count)))
    assert len(site.leaving_times()) == count
    assert site.seconds <= ATTEMPT + 0.5


@on_site
async def test_a_member_that_freezes_while_it_holds_commands_is_left_after_one_attempt(site):
    await site.start("follower", timeout=20)
    await site.make_busy()
    site.slow_disks(40)
    writes = asyncio.gather(site.put(1), site.put(2))
    await asyncio.sleep(2.5)
    site.loop.pause(site.first.process)
    site.slow_disks(math.inf)
    await writes
    first, last = site.leaving_times()
    assert 2.5 < first <= last <= 2.5 + ATTEMPT + SLACK
    assert [await site.get(1), await site.get(2)] == [1, 1]


@pytest.mark.parametrize("count", [1, 2, 10])
@on_site
async def test_a_follower_soon_repeats_commands_whose_idle_stream_was_dropped(site, count):
    await site.start("follower")
    for end in site.hosts.network.live_ends(site.first.host, site.leader.host):
        site.hosts.network.break_silently(end)
    await asyncio.gather(*map(site.put, range(count)))
    assert site.seconds <= ATTEMPT + 0.5


@by_role
@by_size
@on_site
async def test_a_held_command_has_an_unknown_outcome_at_its_timeout(site, role, size):
    await site.start(role, timeout=5)
    site.slow_disks((size + 100) / 8)
    errors = await asyncio.gather(site.put(1, size), site.put(2, size), return_exceptions=True)
    assert all(isinstance(error, RaftError) for error in errors)
    assert [error.outcome for error in errors] == [Outcome.UNKNOWN] * 2
    assert site.seconds <= 5 + SLACK
    await asyncio.sleep(2 * ATTEMPT)
    assert site.count_places() == 0


@pytest.mark.parametrize("has_other_writes", [False, True])
@pytest.mark.parametrize("size", [SMALL, 20_000])
@on_site
async def test_a_busy_follower_gives_up_commands_on_lost_streams(site, size, has_other_writes):
    await site.start("follower")
    for _ in range(3):
        await asyncio.gather(*(site.put(-1, size) for _ in range(20)))
    for end in site.hosts.network.live_ends(site.first.host, site.leader.host):
        site.hosts.network.break_silently(end)
    site.began = site.loop.now
    writes = [site.put(number, size) for number in range(10)]
    others = []
    while has_other_writes and not all(write.done() for write in writes):
        others.append(site.put(-1, size))
        await asyncio.sleep(0.1)
    await asyncio.gather(*writes)
    assert site.seconds <= 2 * ATTEMPT
    await asyncio.gather(*others)


@on_site
async def test_a_follower_gives_small_writes_behind_a_backlog_the_time_of_their_call(site):
    await site.start("follower")
    await site.make_busy()
    site.slow_disks(1600)
    await asyncio.gather(*(site.put(number, 1000) for number in range(8)))
    assert site.seconds > 5
    assert len(site.uploads) == 8


@on_site
async def test_calls_without_a_timeout_wait_for_their_turn(site):
    await site.start("leader", timeout=math.inf)
    assert await asyncio.gather(*map(site.get, range(100))) == [0] * 100
    await asyncio.gather(*(site.put(number, 20_000) for number in range(10)))
