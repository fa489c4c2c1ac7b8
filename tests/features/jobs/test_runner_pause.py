"""Jobs lose no run to a pause, and a release runs none until it is active. In virtual time."""

import asyncio
from decimal import Decimal

import pytest

from harness.queues.paused_cluster import call_outside_run, end_pause, simulated_shops
from harness.state.paused_shops import CentShop, EuroShop
from rafthttp import Node
from rafthttp.features.jobs.requests import JobRequest, RequestRun

pytestmark = pytest.mark.slow


@pytest.fixture
def runs():
    """The release of each run that has begun."""
    return []


@pytest.fixture
def shops(runs):
    """Servers with a yearly job that pays 9 euros within a second, through `shops.work`."""

    def declare(node, release):
        @node.job(cron="@yearly", timeout=1, ttl=1, retry=shops.retry)
        async def pay(lock, due):
            runs.append(release)
            amount = 900 if release is CentShop else Decimal(9)
            await shops.work(node, release.add, amount)

    with simulated_shops("tests/features/jobs/test_runner_pause.py") as shops:
        shops.declare = declare
        shops.retry = True
        shops.work = Node.call
        yield shops


async def request_run_in_pause(shops):
    await shops.start()
    await shops.hosts.until(lambda: shops.state.plans, "the job is declared")
    await shops.pause()
    await shops.on(0, lambda node: node._ask(JobRequest(RequestRun("pay"))))
    await asyncio.sleep(3)


async def finish(shops):
    def find_ended_attempt():
        attempt = shops.state.attempts.get("job/pay")
        return attempt and attempt.ending and attempt

    attempt = await shops.hosts.until(find_ended_attempt, "the job ends")
    assert (attempt.ending, attempt.failures) == ("done", 0)


@pytest.mark.wide
def test_a_job_outlasts_its_timeout_in_a_pause_and_goes_on_afterwards(shops, runs):
    async def main():
        await request_run_in_pause(shops)
        assert runs == [CentShop]
        await shops.on(0, end_pause)
        await finish(shops)
        assert (runs, await shops.total()) == ([CentShop], 900)

    shops.loop.run(main())


@pytest.mark.wide
def test_a_job_that_fails_by_a_pause_runs_again_only_after_it(shops, runs):
    async def main():
        shops.work = call_outside_run
        await request_run_in_pause(shops)
        assert runs == [CentShop]
        await shops.on(0, end_pause)
        await finish(shops)
        assert (len(runs), await shops.total()) == (2, 900)

    shops.loop.run(main())


@pytest.mark.wide
@pytest.mark.parametrize("retry", [True, False])
def test_a_run_that_is_due_in_a_pause_is_done_once_by_the_activated_release(shops, runs, retry):
    async def main():
        shops.retry = retry
        await request_run_in_pause(shops)
        for number in (0, 1):
            await shops.restart(number)
            await asyncio.sleep(1.5)
        assert set(runs) == ({CentShop} if retry else set())
        await shops.restart(2)
        await finish(shops)
        assert (runs.count(EuroShop), await shops.total()) == (1, Decimal(9))

    shops.loop.run(main())
