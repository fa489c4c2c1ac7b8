"""`LockKeeper` in virtual time, with a cluster that is slow, silent, or raises what it must not."""

import asyncio
import logging
import math
import random
from contextlib import AsyncExitStack, suppress

import pytest

from harness.server_simulator.runs import simulated
from harness.suite.sizes import some_quick
from rafthttp import CommandError, LockLostError, Outcome, RaftError, TimedOutError
from rafthttp.features.locks.block import LockBlock
from rafthttp.features.locks.claims import (
    CHANGES_MAX,
    FENCES_MAX,
    Asking,
    ClaimPosition,
    read_clock,
)
from rafthttp.features.locks.hold import LockHold
from rafthttp.features.locks.keeper import LockKeeper
from rafthttp.features.locks.state import Locks
from rafthttp.support.supervisor import BackgroundTasks


class Cluster:
    """`Claims` on one copy of the state. A request that times out may still arrive later."""

    def __init__(self, rng):
        self.rng = rng
        self.locks = Locks()
        self.latency = 0.001
        self.leaderless_until = 0.0
        self.renewal_error = None
        self.sizes = {"change": 0, "renew": 0}
        self.tasks = BackgroundTasks("n1")
        self.keeper = LockKeeper(self, "n1", 10.0)
        self.keeper.start(self.tasks)
        self._looks = {}

    def lock(self, name, ttl=10.0, timeout=None):
        return LockBlock(self.keeper, LockHold(name, ttl, timeout))

    async def _send(self, apply, seconds):
        delay = max(0, self.leaderless_until - read_clock()) + self.latency
        if delay > seconds:
            asyncio.get_running_loop().call_later(delay + self.rng.random(), apply)
            await asyncio.sleep(seconds)
            raise TimedOutError("no leader", outcome=Outcome.UNKNOWN)
        await asyncio.sleep(delay)
        return apply()

    def _apply(self, change):
        if isinstance(change, Asking):
            fence, is_held = self.locks.acquire(change.name, "n1", change.request, change.ttl)
            return ClaimPosition(fence, None if is_held else "n1")
        release = self.locks.withdraw if change.is_unsure else self.locks.release
        return release(change.name, change.request)

    async def change(self, changes, seconds):
        self.sizes["change"] = max(self.sizes["change"], len(changes))
        return await self._send(lambda: [self._apply(one) for one in changes], seconds)

    async def renew(self, leases, seconds):
        self.sizes["renew"] = max(self.sizes["renew"], len(leases))
        if self.renewal_error is not None:
            raise self.renewal_error
        return await self._send(lambda: self.locks.renew([one.fence for one in leases]), seconds)

    def watch(self, lease, wake):
        def look():
            lease.is_first = self.locks.is_held(lease.name, lease.fence)
            wake()

        self._looks[lease] = look
        self.locks.turns.watch(lease.fence, look)
        look()

    def unwatch(self, lease):
        self.locks.turns.unwatch(lease.fence, self._looks.pop(lease))

    async def queue(self, name, fence, *, is_current):
        return None


def simulate(scenario, seed=0):
    async def run():
        cluster = Cluster(rng)
        try:
            await scenario(cluster)
        finally:
            await cluster.tasks.close()

    rng = random.Random(seed)
    with simulated(rng, f"{scenario.__name__} with the seed {seed}") as loop:
        logging.getLogger("rafthttp").setLevel(logging.WARNING)
        loop.run(run())


async def hold(cluster, name, seconds, **options):
    async with cluster.lock(name, **options):
        await asyncio.sleep(seconds)


@pytest.mark.parametrize("error", [None, CommandError("forgotten"), KeyError(), SystemExit()])
def test_a_block_is_cancelled_at_its_deadline_whatever_has_happened_to_the_renewals(error):
    async def scenario(cluster):
        began, cluster.renewal_error = read_clock(), error
        with pytest.raises(LockLostError):  # noqa: PT012 - the fault happens in the block
            async with cluster.lock("x"):
                if error is None:
                    await cluster.tasks.close()
                await asyncio.Future()
        assert read_clock() - began == pytest.approx(9.0, abs=0.001)

    simulate(scenario)


def test_a_block_that_swallows_its_cancellation_is_cancelled_again(caplog):
    async def scenario(cluster):
        began, cluster.renewal_error = read_clock(), RaftError("no leader")
        with pytest.raises(LockLostError):  # noqa: PT012 - the fault happens in the block
            async with cluster.lock("x"):
                for _ in range(2):
                    with suppress(asyncio.CancelledError):
                        await asyncio.Future()
                await asyncio.Future()
        assert read_clock() - began == pytest.approx(11.0, abs=0.01)
        assert not asyncio.current_task().cancelling()

    simulate(scenario)
    assert caplog.text.count("the block of the lock x goes on without the lock") == 1


def test_a_block_is_cancelled_although_other_tasks_have_entered_its_locks(caplog):
    async def scenario(cluster):
        async def enter():
            await stack.enter_async_context(cluster.lock("c"))

        cluster.renewal_error = RaftError("no leader")
        with pytest.raises(LockLostError):  # noqa: PT012 - the fault happens in the block
            async with AsyncExitStack() as stack:
                locks = [stack.enter_async_context(cluster.lock(name)) for name in "ab"]
                await asyncio.gather(*locks, enter())
                await asyncio.sleep(60)
        assert not asyncio.current_task().cancelling()

    simulate(scenario)
    assert "the lock c is no longer held, and its block cannot be cancelled" in caplog.text


def test_a_renewal_that_was_refused_is_repeated_in_time():
    async def scenario(cluster):
        async with cluster.lock("x") as lock:
            cluster.renewal_error = RaftError("overloaded")
            await asyncio.sleep(8)
            cluster.renewal_error = None
            await asyncio.sleep(20)
            assert not lock.lost

    simulate(scenario)


@pytest.mark.parametrize("outage", [1, 4, 7, 8.9, 9.5])
def test_a_lock_that_is_granted_after_a_time_without_a_leader_is_kept(outage):
    async def scenario(cluster):
        async def late(number):
            await asyncio.sleep(outage * (1 - number / 19))
            await hold(cluster, str(number), 30)

        cluster.leaderless_until = read_clock() + outage
        await asyncio.gather(*map(late, range(20)))
        await asyncio.sleep(5)
        assert not cluster.locks.claims

    simulate(scenario)


def test_requests_without_a_leader_fail_at_their_timeout_however_many_there_are():
    async def scenario(cluster):
        cluster.leaderless_until, began = math.inf, read_clock()
        cluster._send = lambda _, seconds: time_out(seconds)
        tasks = (hold(cluster, str(number), 0) for number in range(3 * CHANGES_MAX))
        errors = await asyncio.gather(*tasks, return_exceptions=True)
        assert {(type(one), one.outcome) for one in errors} == {(TimedOutError, Outcome.DEFINITE)}
        assert read_clock() - began < 11.1

    async def time_out(seconds):
        await asyncio.sleep(seconds)
        raise TimedOutError("no leader", outcome=Outcome.UNKNOWN)

    simulate(scenario)


@pytest.mark.slow
def test_many_locks_are_taken_and_renewed_in_pieces_for_longer_than_one_timeout():
    async def scenario(cluster):
        cluster.latency = 1.0
        await asyncio.gather(*(hold(cluster, str(one), 25) for one in range(FENCES_MAX + 300)))
        assert cluster.sizes == {"change": CHANGES_MAX, "renew": FENCES_MAX}

    simulate(scenario)


def test_a_cluster_that_is_too_slow_for_the_ttl_is_named():
    async def scenario(cluster):
        cluster.latency = 0.6
        with pytest.raises(TimedOutError, match="too slow for the ttl of the lock x"):
            await hold(cluster, "x", 0, ttl=1)

    simulate(scenario)


def test_a_ttl_may_be_infinite():
    async def scenario(cluster):
        await asyncio.gather(*(hold(cluster, "x", 4000, ttl=math.inf) for _ in range(2)))
        assert cluster.sizes["renew"] == 0

    simulate(scenario)


@pytest.mark.parametrize("seed", some_quick(range(10), every=5))
def test_cancelled_requests_leave_their_locks_free_also_without_a_leader(seed):
    async def scenario(cluster):
        rng, inside = cluster.rng, set()

        async def request():
            await asyncio.sleep(rng.uniform(0, 30))
            name = rng.choice("abc")
            with suppress(TimeoutError, RaftError):
                async with asyncio.timeout(rng.choice((0, 0.0005, 0.1, 3, 30))):
                    async with cluster.lock(name, 600, rng.choice((None, 0, 1))):
                        assert name not in inside
                        inside.add(name)
                        try:
                            await asyncio.sleep(rng.random())
                        finally:
                            inside.remove(name)

        def lose_leader():
            cluster.leaderless_until = read_clock() + rng.uniform(5, 15)

        asyncio.get_running_loop().call_later(rng.uniform(0, 20), lose_leader)
        await asyncio.gather(*(request() for _ in range(60)))
        await asyncio.sleep(30)
        assert not cluster.locks.claims

    simulate(scenario, seed)
