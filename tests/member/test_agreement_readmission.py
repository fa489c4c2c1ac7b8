"""The readmission of the last member with the old release does not activate the new one."""

import random

import pytest

from harness.server_simulator.releases.shops import Shops
from harness.server_simulator.runs import simulated
from rafthttp.member.copies import polling

pytestmark = [pytest.mark.interpreted, pytest.mark.slow]


def is_active(shops):
    return not shops.all[0].node._typed.cluster.fsm.rules.differ


def run_with_two_canaries(scenario):
    async def main(shops):
        await shops.start()
        await shops.wait(1)
        *canaries, last = shops.all
        release = last.release.changed(("version",), 1, rng)
        for host in canaries:
            await shops.end(host, "stop")
            host.release = release
            await shops.start()
        await shops.lead(canaries[0])
        shops.network.latency_max = 0.005
        await scenario(shops, last)

    rng = random.Random(0)
    with simulated(rng, scenario.__qualname__) as loop:
        loop.run(main(Shops(loop, rng)))


@pytest.mark.wide
def test_a_release_waits_for_a_member_that_rejoins_with_the_old_one():
    async def scenario(shops, last):
        last.wipe()
        last.start()
        assert not await shops.wait(3, lambda: is_active(shops))
        assert await shops.answering([last], 3)

        await shops.end(last, "stop")
        last.release = shops.all[0].release
        last.start()
        assert await shops.wait(3, lambda: is_active(shops))

    run_with_two_canaries(scenario)


@pytest.mark.wide
def test_a_readmitted_server_that_never_joins_delays_a_release_only_for_a_while(monkeypatch):
    monkeypatch.setattr(polling, "_REJOIN_SECONDS", 3.0)

    async def scenario(shops, last):
        raft = shops.all[0].raft
        last.wipe()
        last.start()
        await shops.until(
            lambda: raft.get_configuration().configuration.get(last.id) is None, "it is removed"
        )
        last.crash()
        assert not await shops.wait(2, lambda: is_active(shops))
        assert await shops.wait(2, lambda: is_active(shops))

    run_with_two_canaries(scenario)


@pytest.mark.wide
def test_the_removal_of_a_dead_member_lets_a_release_become_active():
    async def scenario(shops, last):
        leader = shops.all[0]
        last.crash(silent=True)
        await shops.run_in(leader, leader.raft.remove_server(last.id))
        assert await shops.wait(2, lambda: is_active(shops))

    run_with_two_canaries(scenario)
