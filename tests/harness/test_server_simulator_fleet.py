"""Many simulated members with few voters: how votes move, and what works without one."""

import random

import pytest

from harness.server_simulator.fleet import STEPS, Fleet, Ledger, simulate_fleet
from harness.server_simulator.runs import simulated
from rafthttp import AutopilotConfig
from rafthttp.member import vote_passing

pytestmark = [pytest.mark.slow, pytest.mark.interpreted]


@pytest.mark.wide
@pytest.mark.parametrize(("seed", "step"), list(enumerate(STEPS)))
def test_the_cluster_keeps_its_voters_and_its_writes(seed, step):
    assert simulate_fleet(seed, [step])["acknowledged"] > 10


@pytest.mark.soak
@pytest.mark.parametrize("seed", range(50))
def test_the_cluster_keeps_its_voters_and_its_writes_through_random_steps(seed):
    assert simulate_fleet(seed)["acknowledged"] > 10


def run_with_four_members(scenario):
    run_with_members(4, scenario)


def run_with_members(count, scenario):
    """Run a scenario once three of the members vote."""
    rng = random.Random(0)

    async def run(fleet):
        await scenario(fleet, await fleet.settle())

    with simulated(rng, scenario.__name__) as loop:
        loop.run(run(Fleet(loop, rng, count, target=3)))


@pytest.mark.wide
def test_locks_jobs_tasks_and_the_cache_work_on_a_nonvoter():
    done = set()

    def with_work(host):
        node = host.new_node(Ledger)

        @node.job(every=1)
        async def report(_lock, _due):
            done.add("job")

        @node.task(name="send")
        async def send(text: str):
            done.add(text)

        async def use():
            async with node.lock("x"):
                await node.cache.set("key", "cache")
                done.add(await node.cache.get("key"))
            await node.enqueue(send, "task")

        host.use = use
        return node

    async def scenario(fleet, _leader):
        (nonvoter,) = fleet.nonvoters
        fleet.kill(nonvoter)
        nonvoter.program = with_work
        await fleet.settle()
        await fleet.run_in(nonvoter, nonvoter.use())
        await fleet.until(lambda: done == {"job", "task", "cache"}, "all kinds of work are done")
        assert fleet.nonvoters == [nonvoter]

    run_with_four_members(scenario)


@pytest.mark.wide
def test_the_setting_of_the_leader_applies():
    async def scenario(fleet, leader):
        changed = next(host for host in fleet.voters if host is not leader)
        fleet.kill(changed)
        changed.autopilot = AutopilotConfig(voters=5)
        await fleet.expect_voters(fleet.voters)
        overview = await fleet.run_in(leader, leader.node.overview())
        assert f"5 on {changed.id}" in overview.detail

        await fleet.lead(changed)
        await fleet.until(lambda: len(fleet.voters) == 4, "all four vote")
        await fleet.lead(leader)
        await fleet.until(lambda: len(fleet.voters) == 3, "three vote again")
        assert fleet.leading() is leader

    run_with_four_members(scenario)


@pytest.mark.wide
def test_a_voter_whose_disk_hangs_is_replaced_although_it_answers():
    async def scenario(fleet, leader):
        sick = next(host for host in fleet.voters if host is not leader)
        sick.disk.hang_log()
        await fleet.expect_replacement([sick])

    run_with_four_members(scenario)


@pytest.mark.wide
def test_a_member_that_has_left_and_joined_again_can_get_a_vote():
    async def scenario(fleet, leader):
        (returning,) = fleet.nonvoters
        await fleet.run_in(returning, returning.node.leave())
        fleet.kill(returning)
        returning.wipe()
        assert await fleet.settle() is leader
        dead = next(host for host in fleet.voters if host is not leader)
        fleet.kill(dead)
        await fleet.expect_replacement([dead])
        assert returning in fleet.voters

    run_with_four_members(scenario)


# -- clean stops


def a_voter(fleet, leader, *, leads):
    return leader if leads else next(host for host in fleet.voters if host is not leader)


@pytest.mark.wide
@pytest.mark.parametrize("leads", [False, True])
@pytest.mark.parametrize("count", [4, 5])
def test_a_vote_passes_only_to_a_nonvoter_that_does_not_stop_too(count, leads):
    async def scenario(fleet, leader):
        voters = set(fleet.voters)
        voter = a_voter(fleet, leader, leads=leads)
        nonvoter, *staying = fleet.nonvoters
        await fleet.stop_together([voter, nonvoter])
        assert set(fleet.voters) == (voters - {voter} | set(staying) if staying else voters)
        await fleet.expect_service()

    run_with_members(count, scenario)


@pytest.mark.wide
@pytest.mark.parametrize("leads", [False, True])
def test_two_voters_that_stop_together_both_pass_their_votes_on(leads):
    async def scenario(fleet, leader):
        followers = [host for host in fleet.voters if host is not leader]
        await fleet.stop_together([followers[0], leader] if leads else followers)
        fleet.expect_running_voters()
        await fleet.expect_service()

    run_with_members(5, scenario)


@pytest.mark.wide
def test_a_voter_does_not_wait_for_a_leader_that_lacks_the_operation(monkeypatch):
    """The leader answers as one of 0.13 does."""
    monkeypatch.setattr(vote_passing, "STOPPING", "unknown")

    async def scenario(fleet, leader):
        voters = fleet.voters
        seconds = await fleet.stop_together([a_voter(fleet, leader, leads=False)])
        assert seconds < vote_passing.PASS_VOTE_SECONDS / 2  # in virtual time
        assert fleet.voters == voters

    run_with_four_members(scenario)
