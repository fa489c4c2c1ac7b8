"""The cache in three simulated servers: leaders change, clocks are wrong, and time passes."""

import asyncio
import random

import pytest

from harness.cache.model import ERRORS, CacheModel, outcome_of, random_call
from harness.server_simulator.application import Hosts
from harness.server_simulator.runs import simulated
from harness.servers.typed_nodes import Empty
from rafthttp import Outcome, RaftError, State
from rafthttp.state import log_clock

YEAR = 365 * 24 * 3600


class Cluster:
    def __init__(self, loop, rng):
        self.loop, self.rng = loop, rng
        self.hosts = Hosts(loop, rng, lambda host: host.new_node(Empty), self._idle)
        self.all = self.hosts.all
        for host in self.all:
            host._rate, host.date_error = 1, 0

    async def _idle(self, host, node):
        pass

    async def on(self, host, work):
        """Returns what `work` makes of the node, in the host's process."""

        async def run():
            return await work(host.node)

        task = host.spawn(run())
        await self.hosts.until(task.done, "the call has ended")
        return task.result()

    async def use(self, host, call):
        return await self.on(host, lambda node: call(node.cache))

    async def leader(self):
        def find():
            return next(
                (one for one in self.all if one.is_up and one.raft.state is State.LEADER), 0
            )

        return await self.hosts.until(find, "a server leads")

    async def start(self):
        for host in self.all:
            if host.process is None:
                host.start()
        await self.hosts.until(
            lambda: all(one.is_up and one.node.leader and not one.node.joining for one in self.all),
            "all have joined",
        )
        await self.use(await self.leader(), lambda cache: cache.get("ready"))

    async def restart(self):
        for host in self.all:
            host.crash()
        await self.start()

    async def lead(self, host):
        if (leader := await self.leader()) is not host:
            await self.on(leader, lambda node: node.leadership_transfer(host.id))

    def set_date(self, host, error):
        host.date_error = host.process.date_error = error

    async def seen(self, key):
        """Returns what the members answer for a key, first from their own copies."""
        return {
            await self.use(host, lambda cache, stale=stale: cache.get(key, stale=stale))
            for stale in (True, False)
            for host in self.all
        }


def simulate(scenario, seed=0):
    async def run(cluster):
        await cluster.start()
        await scenario(cluster)

    rng = random.Random(seed)
    with simulated(rng, f"(seed {seed} of this test)") as loop:
        loop.run(run(Cluster(loop, rng)))


async def inject_fault(cluster, caller, may_restart):
    rng = cluster.rng
    host, leader = rng.choice(cluster.all), await cluster.leader()
    fault = rng.choice(("snapshot", "transfer", "crash", "restart")[: 4 if may_restart else 2])
    if fault == "snapshot":
        await cluster.use(host, lambda cache: cache.delete("nothing"))
        await cluster.on(host, lambda node: node.read_index())
        await cluster.on(host, lambda node: node.raft.snapshot())
    elif fault == "transfer":
        await cluster.lead(host)
    elif fault == "restart":
        await cluster.restart()
    elif leader is not caller:  # during the next call
        cluster.loop.at(cluster.loop.now + rng.random() * 0.003, leader.crash)


@pytest.mark.wide
@pytest.mark.parametrize("seed", range(8))
def test_it_does_what_a_dictionary_with_a_clock_does(seed):
    """A call takes time, so none is made while a deadline is uncertain."""
    keys, ttls, has_wrong_date = list("abcdef"), [None, 0, 1.5, 3, 60], seed % 2

    async def scenario(cluster):
        rng, loop, model = cluster.rng, cluster.loop, CacheModel()
        uncertain = []
        await cluster.use(cluster.all[1], lambda cache: cache.delete("nothing"))
        if has_wrong_date:
            await asyncio.sleep(1)
            cluster.set_date(cluster.all[0], -3600)
        for number in range(50):
            caller, call = rng.choice(cluster.all), random_call(rng, keys, ttls)
            if has_fault := rng.random() < 0.25:
                await inject_fault(cluster, caller, may_restart=not has_wrong_date)
                await asyncio.sleep(0)
            elif rng.random() < 0.2:
                await asyncio.sleep(rng.random())
            margin = 1.0 if has_fault or has_wrong_date else 0.05
            while ends := [end for at, end in uncertain if at - margin < loop.now < end]:  # noqa: ASYNC110
                await asyncio.sleep(max(ends) - loop.now + 0.001)
            model.advance(began := loop.now)
            try:
                outcome = await cluster.use(caller, call)
            except ERRORS as error:
                outcome = type(error)
            before = {deadline for _, deadline in model.items.values()}
            assert outcome == outcome_of(call, model), number
            late = loop.now - began + (0.6 if has_wrong_date else 0)
            new = {deadline for _, deadline in model.items.values()} - before
            uncertain += [(deadline, deadline + late) for deadline in new]
            if has_fault:
                await asyncio.sleep(0.01)
                await cluster.start()

    simulate(scenario, seed)


@pytest.mark.wide
def test_an_idle_cluster_removes_an_expired_key_with_one_entry_and_then_writes_nothing():
    async def scenario(cluster):
        leader = await cluster.leader()
        await cluster.use(leader, lambda cache: cache.set_many({"a": 1, "b": 2}, 2))
        await cluster.use(leader, lambda cache: cache.set("far", 1, YEAR))
        written = leader.raft.commit_index
        await asyncio.sleep(1.9)
        assert await cluster.seen("far") == {1}
        assert leader.raft.commit_index == written
        await asyncio.sleep(4)
        assert await cluster.seen("a") == {None}
        assert leader.raft.commit_index == written + 1
        for host in cluster.all:
            assert list(host.node._typed.cluster.state.namespaces["default"].records) == ["far"]

    simulate(scenario)


@pytest.mark.wide
def test_a_key_that_a_read_has_found_expired_stays_away_when_all_clocks_go_back():
    async def scenario(cluster):
        leader = await cluster.leader()
        await asyncio.sleep(0.5 - cluster.loop.now % 0.5)  # the leader removes it in 0.5 s
        await cluster.use(leader, lambda cache: cache.set("a", 1, 0.05))
        await asyncio.sleep(0.05)
        assert await cluster.seen("a") == {None}
        assert "a" in leader.node._typed.cluster.state.namespaces["default"].records
        for host in cluster.all:
            cluster.set_date(host, -3600)
        await cluster.restart()
        assert await cluster.seen("a") == {None}
        assert await cluster.use(leader, lambda cache: cache.add("a", 2))

    simulate(scenario)


@pytest.mark.wide
def test_a_key_expires_while_the_cluster_is_down():
    async def scenario(cluster):
        await cluster.use(cluster.all[0], lambda cache: cache.set("a", 1, 3600))
        for host in cluster.all:
            cluster.set_date(host, 3601)
        await cluster.restart()
        assert await cluster.seen("a") == {None}

    simulate(scenario)


@pytest.mark.wide
@pytest.mark.parametrize("error", [-3600, YEAR])
def test_keys_last_their_ttl_while_and_after_a_leader_has_a_wrong_clock(error):
    async def scenario(cluster):
        wrong, right, _ = cluster.all
        await cluster.use(right, lambda cache: cache.set("first", 1))
        cluster.set_date(wrong, error)
        for leader in (wrong, right):
            await cluster.lead(leader)
            await cluster.use(right, lambda cache: cache.set("other", 1))
            await asyncio.sleep(3)
            await cluster.use(right, lambda cache: cache.set("a", 1, 2))
            await asyncio.sleep(1.4)
            assert await cluster.seen("a") == {1}
            await asyncio.sleep(1.2)
            assert await cluster.seen("a") == {None}

    simulate(scenario)


@pytest.mark.wide
def test_a_follower_whose_clock_is_ahead_expires_nothing_and_asks_the_log_once():
    async def scenario(cluster):
        leader, follower, _ = cluster.all
        await cluster.lead(leader)
        await cluster.use(leader, lambda cache: cache.set("a", 1, 60))
        cluster.set_date(follower, 3600)
        written = leader.raft.commit_index
        for _ in range(3):
            assert await cluster.use(follower, lambda cache: cache.get("a")) == 1
        assert await cluster.seen("a") == {1}
        assert leader.raft.commit_index <= written + 4  # a session, a poll, and two reports

    simulate(scenario)


@pytest.mark.wide
def test_without_a_quorum_only_a_stale_read_is_answered():
    async def scenario(cluster):
        alone, *others = cluster.all
        await cluster.use(alone, lambda cache: cache.set("a", 1, 1))
        await cluster.on(alone, lambda node: node.read_index())
        for host in others:
            host.crash()
        await asyncio.sleep(0.5)
        assert await cluster.use(alone, lambda cache: cache.get("a", stale=True)) == 1
        with pytest.raises(RaftError) as raised:
            await cluster.use(alone, lambda cache: cache.get("a"))
        assert raised.value.outcome is Outcome.DEFINITE
        assert await cluster.use(alone, lambda cache: cache.get("a", stale=True)) is None

    simulate(scenario)


@pytest.mark.wide
def test_members_warn_once_when_two_clocks_have_moved_the_log_ahead(monkeypatch):
    skews = []
    monkeypatch.setattr(log_clock, "_report_skew", skews.append)

    async def scenario(cluster):
        leader = await cluster.leader()
        await cluster.use(leader, lambda cache: cache.set("a", 1))
        await asyncio.sleep(1)
        assert not skews
        for host in (leader, next(one for one in cluster.all if one is not leader)):
            cluster.set_date(host, 120)
        await cluster.use(leader, lambda cache: cache.set("a", 1))
        await asyncio.sleep(2)
        assert [round(skew_ns / 10**10) for skew_ns in skews] == [-12]

    simulate(scenario)


@pytest.mark.wide
def test_a_stale_read_has_the_writes_that_its_host_has_answered():
    async def work(node):
        for number in range(10):
            await node.cache.set("a", number)
            assert await node.cache.get("a", stale=True) == number
            await node.cache.delete("a")
            assert await node.cache.get("a", stale=True) is None

    async def scenario(cluster):
        for host in cluster.all:
            await cluster.on(host, work)

    simulate(scenario)


@pytest.mark.wide
def test_a_stale_read_on_a_follower_whose_clock_is_ahead_finds_a_live_key():
    async def scenario(cluster):
        leader, follower, _ = cluster.all
        await cluster.lead(leader)
        await cluster.use(leader, lambda cache: cache.set("a", 1, 60))
        await asyncio.sleep(1)
        cluster.set_date(follower, 3600)
        assert await cluster.seen("a") == {1}

    simulate(scenario)


@pytest.mark.wide
@pytest.mark.parametrize("error", [-3600, 3600])
@pytest.mark.parametrize("restarts", [False, True])
def test_one_wrong_clock_neither_ends_a_key_nor_brings_one_back(error, restarts):
    async def scenario(cluster):
        wrong, right, _ = cluster.all
        await cluster.use(right, lambda cache: cache.set("kept", 1, 60))
        await cluster.use(right, lambda cache: cache.set("gone", 1, 0.5))
        await asyncio.sleep(1)
        cluster.set_date(wrong, error)
        if restarts:
            await cluster.restart()
        await cluster.lead(wrong)
        for host in cluster.all:
            assert not await cluster.use(host, lambda cache: cache.add("kept", 2))
        assert (await cluster.seen("kept"), await cluster.seen("gone")) == ({1}, {None})

    simulate(scenario)


@pytest.mark.wide
@pytest.mark.parametrize("stop", [None, 0, 1800, 7200])
@pytest.mark.parametrize("leads", [False, True])
def test_keys_last_their_ttl_if_a_new_process_has_a_clock_that_is_behind(stop, leads):
    async def scenario(cluster):
        wrong, right, third = cluster.all
        if stop is not None:  # else the cache has never had a time
            await cluster.use(right, lambda cache: cache.set("first", 1))
        for host in cluster.all:
            cluster.set_date(host, (stop or 0) - 3600 * (host is wrong))
        if stop:
            await cluster.restart()
        elif stop == 0:
            await asyncio.sleep(10)
            wrong.crash()
            await cluster.start()
        await cluster.lead(wrong if leads else right)
        await cluster.use(wrong, lambda cache: cache.set("a", 1, 8))
        await cluster.use(right, lambda cache: cache.set("b", 1, 8))
        await cluster.lead(third)
        await cluster.use(third, lambda cache: cache.set("c", 1, 8))
        assert [await cluster.seen(key) for key in "abc"] == [{1}] * 3
        await asyncio.sleep(9)
        assert [await cluster.seen(key) for key in "abc"] == [{None}] * 3

    simulate(scenario)


@pytest.mark.wide
def test_the_first_key_after_a_long_stop_lasts_its_ttl():
    async def scenario(cluster):
        await cluster.use(cluster.all[0], lambda cache: cache.set("first", 1))
        for host in cluster.all:
            cluster.set_date(host, 3600)
        await cluster.restart()
        await cluster.use(await cluster.leader(), lambda cache: cache.set("a", 1, 60))
        assert await cluster.seen("a") == {1}
        for host in cluster.all:
            assert 59 < await cluster.use(host, lambda cache: cache.ttl("a")) <= 60

    simulate(scenario)


@pytest.mark.wide
def test_a_write_that_the_copy_never_gets_holds_up_only_stale_reads_of_its_key():
    async def scenario(cluster):
        leader, follower, third = cluster.all
        await cluster.lead(leader)
        await cluster.use(leader, lambda cache: cache.set_many({"a": 1, "b": 1}))
        assert await cluster.seen("a") == {1}

        async def work(node):
            await node.cache.set("a", 2)
            leader.crash()
            third.crash()
            assert await node.cache.get("b", stale=True) == 1
            with pytest.raises(RaftError):
                await node.cache.get("a", stale=True)

        await cluster.on(follower, work)

    simulate(scenario)
