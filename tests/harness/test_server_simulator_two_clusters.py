"""Clients stay with their cluster while another one with the same secret gets its addresses."""

import pytest

from harness.mutants.catalogue import MUTANTS
from harness.mutants.detection import caught_by_two_clusters
from harness.server_simulator.two_clusters import STEPS, simulate_two_clusters

pytestmark = pytest.mark.slow


@pytest.mark.wide
@pytest.mark.parametrize(
    "seed", [0, *(pytest.param(seed, marks=pytest.mark.soak) for seed in range(1, 100))]
)
def test_no_write_lands_in_the_other_cluster_until_it_replaces_the_first(seed):
    seen = simulate_two_clusters(seed)
    assert all(seen[step] for step in STEPS)
    assert seen["failed write"]


@pytest.mark.mutant
@pytest.mark.parametrize(
    "mutant", [m for m in MUTANTS if m.expected_of_clients], ids=lambda m: m.name
)
def test_a_planted_bug_is_found(mutant):
    assert caught_by_two_clusters(mutant) is not None
