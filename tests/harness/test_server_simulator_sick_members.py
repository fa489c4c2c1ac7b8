"""Members that hang, lag or lose their data on simulated servers, and that the checks find bugs."""

import pytest

from harness.mutants import MUTANTS
from harness.mutants.detection import caught_by_sick_members
from harness.runs.search import run_until_seen
from harness.server_simulator.sick_members import STEPS, simulate_sick_members

pytestmark = [pytest.mark.slow, pytest.mark.interpreted]

VARIANTS = {
    "hang": {"leader hangs", "followers hang"},
    "lag": {"leader lags", "follower lags"},
    "successor": {"transfer", "stop", "disk hangs"},
    "lost disk": {"leader stops"},
    "server dies": {"leader dies", "follower dies"},
}


@pytest.mark.wide
@pytest.mark.parametrize("step", STEPS)
def test_the_verdicts_are_true_in_every_variant_of_a_step(step):
    events = {step, *VARIANTS.get(step, ())}
    run_until_seen(lambda seed: simulate_sick_members(seed, [step]), events)


@pytest.mark.soak
@pytest.mark.parametrize("seed", range(100))
def test_the_verdicts_are_true_through_random_steps(seed):
    assert set(simulate_sick_members(seed)) & set(STEPS)


@pytest.mark.mutant
@pytest.mark.parametrize(
    "mutant", [mutant for mutant in MUTANTS if mutant.expected_sick_member], ids=lambda m: m.name
)
def test_a_planted_bug_is_found(mutant):
    assert caught_by_sick_members(mutant) is not None
