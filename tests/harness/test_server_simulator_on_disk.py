"""A state machine with its own storage on simulated servers, and that the checks find bugs."""

import pytest

from harness.mutants import MUTANTS
from harness.mutants.detection import caught_on_disk
from harness.runs.search import run_until_seen
from harness.server_simulator.on_disk import STEPS, simulate_on_disk

pytestmark = [pytest.mark.slow, pytest.mark.interpreted]

SITUATIONS = {
    "faults": {"crash", "repeated command", "refused command"},
    "restart": {"Table", "BlockingTable", "slow command"},
    "crash of all": {
        "start with a file ahead of the commit index",
        "lost transactions",
        "forgotten outcome",
    },
    "file ahead": {"start with a file ahead of the log"},
    "old file": {"start with a file behind the snapshot", "start with a file that is gone"},
    "lost log": {"refused a file of another log"},
    "install": {"install with crash in restore", "install with error in restore"},
    "new cluster": {"refused a file of another log"},
    "restore": {
        "restored start with a file of another log",
        "restored start with a file that is gone",
        "restored start with crash in restore",
    },
    "live restore": {"install with crash after restore"},
    "recovery": {"recovery with crash in restore"},
    "recovery ahead": {"refused a file ahead of the log"},
}


@pytest.mark.wide
@pytest.mark.parametrize("step", STEPS)
def test_each_command_is_applied_once_in_every_situation_of_a_step(step):
    run_until_seen(lambda seed: simulate_on_disk(seed, [step]), SITUATIONS[step])


@pytest.mark.soak
@pytest.mark.parametrize("seed", range(200))
def test_each_command_is_applied_once_through_random_steps(seed):
    assert simulate_on_disk(seed)["repeated command"]


@pytest.mark.mutant
@pytest.mark.parametrize("mutant", [m for m in MUTANTS if m.expected_on_disk], ids=lambda m: m.name)
def test_a_planted_bug_is_found(mutant):
    assert caught_on_disk(mutant) is not None
