"""No job begins during a drain, or in a release that could misread the state. In virtual time."""

import asyncio

import pytest

from harness.queues.paused_cluster import begin_drain, end_drain, simulated_shops
from harness.state.paused_shops import CentShop, EuroShop
from rafthttp.features.drained_runs import list_job_runs
from rafthttp.features.jobs.runner import JobRunner

pytestmark = pytest.mark.wide

KINDS = {
    "every": {"every": 5},
    "not repeated": {"every": 5, "retry": False},
    "cron": {"cron": "* * * * *"},
    "once": {"once": True},
    "always": {},
}


@pytest.fixture
def runs():
    """The release of each run that has begun."""
    return []


@pytest.fixture
def shops():
    with simulated_shops("tests/features/jobs/test_runner_drain.py") as shops:
        yield shops


def declare_job(node, release, runs, kind, seconds=0):
    @node.job(**KINDS[kind])
    async def report(_lock, _due=None):
        runs.append(release)
        await asyncio.sleep(seconds)


@pytest.mark.parametrize(
    ("kind", "is_copy_late"), [*((kind, False) for kind in KINDS), ("once", True), ("always", True)]
)
def test_a_job_begins_only_after_the_drain(shops, runs, kind, is_copy_late, monkeypatch):
    if is_copy_late:  # the runner asks the cluster as if it knew of no drain
        monkeypatch.setattr(JobRunner, "_must_sit_out", lambda _: False)

    async def main():
        await shops.start()
        await shops.on(0, begin_drain)
        shops.declare = lambda node, release: declare_job(node, release, runs, kind)
        await shops.restart(0, release=CentShop)
        await asyncio.sleep(61 if kind == "cron" else 8)
        assert runs == []
        await shops.on(0, end_drain)
        await shops.hosts.until(lambda: runs, "the job begins")

    shops.loop.run(main())


@pytest.mark.parametrize("kind", ["every", "once", "always"])
def test_a_running_job_is_listed_until_it_returns_and_is_not_called_again(shops, runs, kind):
    def list_runs():
        return list_job_runs(shops.state, has_schedule=kind != "always")

    async def main():
        shops.declare = lambda node, release: declare_job(node, release, runs, kind, seconds=3)
        await shops.start()
        await shops.hosts.until(lambda: runs, "the job begins")
        await shops.on(2, begin_drain)
        (run,) = list_runs()
        assert run.startswith("the job report on ")
        await asyncio.sleep(10)
        assert (list_runs(), runs) == ([], [CentShop])

    shops.loop.run(main())


@pytest.mark.parametrize("kind", ["every", "once", "always"])
def test_without_a_pause_a_release_that_needs_a_trial_begins_no_job(shops, runs, kind):
    async def main():
        await shops.start()
        for number in range(3):
            await shops.on(number, lambda node: node.raft.snapshot())
        shops.declare = lambda node, release: declare_job(node, release, runs, kind)
        await shops.restart(0, 1)
        await asyncio.sleep(8)
        assert runs == []
        await shops.restart(2)
        await shops.hosts.until(lambda: runs, "the job begins")
        assert set(runs) == {EuroShop}

    shops.loop.run(main())
