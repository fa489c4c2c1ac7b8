"""Users' tests that were written for the first release."""

import itertools

import pytest

from rafthttp.testing import cluster as module
from rafthttp.testing import simulate

pytestmark = pytest.mark.filterwarnings("ignore:.* is deprecated:DeprecationWarning")


def test_a_cluster_in_one_process():
    @module.in_loop
    async def run():
        async with module.Cluster(3) as cluster:
            leader = await cluster.leader()
            other = next(one for one in cluster.ids if one != leader.id)
            cluster.isolate(other)
            await leader.apply(b"x")
            assert cluster.fsms[other].data == []
            cluster.rejoin(other)
            await module.until(lambda: cluster.fsms[other].data == [b"x"], 30)

    run()


def test_simulate_takes_faults_and_still_finds_a_difference():
    from rafthttp.testing.sim import Faults

    numbers = itertools.count()

    class Counting(module.Recorder):
        def apply(self, log):
            return next(numbers)

    with pytest.raises(AssertionError, match="not deterministic"):
        simulate(Counting, lambda rng: b"x", faults=Faults(crash_rate=5), events=100)
