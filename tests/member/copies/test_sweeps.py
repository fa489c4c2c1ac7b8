"""A comparison of the whole state follows a snapshot only where another copy may differ."""

import asyncio

import pytest

from harness.queues.idle_site import run_site
from harness.state.linked_copies import LinkedHost
from harness.state.shop_releases import compare_often
from harness.waiting import until
from rafthttp import Node, StateMachine, command
from rafthttp.member.copies import sweeps


class Seats(StateMachine):
    taken: list[str]

    @command
    def book(self, seats: list[str]) -> None:
        self.taken += seats


class PricedSeats(Seats):
    version = 2
    oldest = 1
    price: int = 10


@pytest.fixture
def long_sweeps(monkeypatch):
    """List the sweeps, and let each count as one of 40 entries, which is long here."""
    begun = []
    sweep_state = sweeps.Sweeper._sweep_state

    async def long_sweep(self, divider, pause_factor):
        if pause_factor:  # not the brief one before a change of members
            begun.append(self)
        await sweep_state(self, divider, pause_factor)
        return 40

    monkeypatch.setattr(sweeps, "_SWEEP_ENTRIES", 10)
    monkeypatch.setattr(sweeps.Sweeper, "_sweep_state", long_sweep)
    return begun


async def snapshot(node):
    await node.raft.snapshot()
    await asyncio.sleep(65)  # two rounds, in virtual time


async def book_and_snapshot(node):
    await node.call(Seats.book, ["a"])
    await snapshot(node)


def test_a_sole_server_compares_only_once_another_is_configured(long_sweeps):
    async def script(site):
        await site.on_leader(book_and_snapshot)
        assert not long_sweeps
        await site.on_leader(lambda node: node.raft.add_nonvoter("b", "10.0.0.2:80"))
        await asyncio.sleep(65)
        assert long_sweeps

    run_site(script, 1, Seats)


@pytest.mark.wide
def test_a_large_state_is_compared_again_after_a_command_or_many_heartbeats(long_sweeps):
    async def script(site):
        await site.on_leader(book_and_snapshot)
        long_sweeps.clear()
        await site.on_leader(book_and_snapshot)
        assert len(long_sweeps) == 1
        await site.idle(minutes=1)
        await site.on_leader(snapshot)
        assert len(long_sweeps) == 1
        await site.idle(minutes=3)
        assert len(long_sweeps) == 2

    run_site(script, 3, Seats)


@pytest.mark.wide
def test_a_large_state_is_compared_again_after_a_release(long_sweeps):
    async def script(site):
        for member in site.members:
            await member.spawn(member.stop())
            member.crash()
            member._application = PricedSeats
        *others, last = site.members
        for member in others:
            member.start()
        await asyncio.sleep(100)
        await site.on_leader(book_and_snapshot)
        fsm = site.leader.node._typed.fsm
        assert not fsm.activated_index
        last.start()
        await asyncio.sleep(100)
        assert 0 < fsm.activated_index <= long_sweeps[-1].last_sweep.before

    run_site(script, 3, Seats)


@pytest.mark.slow
async def test_a_sole_server_still_finds_an_old_item_that_a_worker_has_changed(monkeypatch):
    compare_often(monkeypatch)
    async with LinkedHost() as host:
        node = await host.start(Node(Seats))
        copy = await host.add(Seats)
        await copy.call(Seats.book, [str(number) for number in range(500)])
        (await copy.read()).taken[3] = "changed"
        await node.raft.snapshot()
        await until(lambda: copy.state.taken[3] == "3", "the copy is loaded again")


@pytest.mark.wide
def test_a_sole_server_with_workers_compares_nothing_after_heartbeats(long_sweeps):
    async def script(site):
        site.leader.node._runner.running.agreement.watch_worker_copies(lambda: True)
        await site.on_leader(book_and_snapshot)
        await site.idle(minutes=4)
        await site.on_leader(snapshot)
        assert len(long_sweeps) == 1

    run_site(script, 1, Seats)
