"""Simulated servers reach batches of many calls, also in overload, and wrong answers are found."""

from collections import Counter
from functools import partial

import pytest

from harness.mutants import MUTANTS
from harness.mutants.detection import caught_by_bursts
from harness.runs.search import run_until_seen
from harness.server_simulator import Faults, simulate_servers
from harness.server_simulator.bursts import simulate_bursts
from harness.server_simulator.overload import Load, simulate_overload
from harness.servers.batch_counts import FAILED_WRITES, FORWARDED, READS, WRITES

pytestmark = pytest.mark.wide

EACH_BUG = pytest.mark.parametrize(
    "mutant", [m for m in MUTANTS if m.in_bursts], ids=lambda m: m.name
)

simulate_flood = partial(
    simulate_overload, scenario="clients", load=Load(256 << 10, "disks", 2 << 20, "all")
)


def run_until_reached(simulate, least):
    """Run seeds until each kind of batch was so frequent in one of them."""

    def run(seed):
        seen = simulate(seed)
        return Counter(kind for kind, count in least.items() if seen[kind] >= count)

    run_until_seen(run, least, tries=10)


def test_bursts_under_faults_reach_large_batches():
    """Ten bursts come outside the random faults, and one of them meets a leader's crash."""
    run_until_reached(simulate_bursts, {WRITES: 15, READS: 15, FORWARDED: 10, FAILED_WRITES: 2})


def test_bursts_in_a_flood_reach_large_batches():
    """Four bursts come before the flood, and one of them meets a leader's crash."""
    run_until_reached(simulate_flood, {WRITES: 8, READS: 8, FORWARDED: 8, FAILED_WRITES: 2})


def test_bursts_of_nodes_without_clients_reach_large_forwarded_batches():
    def run(seed):
        return simulate_servers(seed, Faults(), kind="node").seen

    run_until_seen(run, [FORWARDED], first=9)


@pytest.mark.soak
@pytest.mark.parametrize("seed", range(1, 60))
def test_no_seed_gives_a_call_of_a_burst_a_wrong_answer(seed):
    assert simulate_bursts(seed)[WRITES]


@pytest.mark.soak
@pytest.mark.parametrize("seed", range(1, 15))
def test_no_load_gives_a_call_of_a_burst_a_wrong_answer(seed):
    assert simulate_overload(seed, "clients")[WRITES]


@pytest.mark.mutant
@EACH_BUG
def test_a_planted_bug_is_found(mutant):
    assert caught_by_bursts(mutant, simulate_bursts) is not None


@pytest.mark.mutant
@EACH_BUG
def test_a_planted_bug_is_found_in_overload(mutant):
    assert caught_by_bursts(mutant, simulate_flood) is not None
