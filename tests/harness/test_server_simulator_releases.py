"""Random releases on simulated whole servers rewrite no past, and the checks find planted bugs."""

import pytest

from harness.mutants import MUTANTS
from harness.mutants.detection import caught_by_releases
from harness.runs.search import run_until_seen
from harness.server_simulator.releases import (
    UNDER_A_LIMIT,
    Step,
    simulate_release_seeds,
    simulate_releases,
)
from harness.server_simulator.releases.ledger import (
    BEFORE_CRASH,
    EXCUSED_ANSWERS,
    FIRST_TIME,
    KEPT,
    UNSAMPLED,
    WRONG_MAJORITY,
)
from harness.server_simulator.releases.steps import CHANGES, SCOPES
from harness.suite.sizes import some_quick


@pytest.mark.parametrize(
    "step",
    some_quick(
        [
            Step(("limit",), "rolling", "stop"),
            Step(("limit",), "withdrawn", "crash"),
            Step(("limit",), "restore", "empty"),
        ],
        every=3,
    ),
    ids=lambda step: step.scope,
)
def test_another_limit_changes_no_acknowledged_order(step: Step) -> None:
    report = simulate_releases(1, [step])
    assert report.acknowledged > 10
    assert not report.seen[EXCUSED_ANSWERS]


@pytest.mark.wide
@pytest.mark.parametrize(
    "seeds",
    [
        pytest.param(range(12), marks=[pytest.mark.slow, pytest.mark.timeout(900)]),
        pytest.param(range(12, 500), marks=pytest.mark.soak),
    ],
    ids=str,
)
def test_every_copy_that_answers_has_every_acknowledged_effect(seeds: range) -> None:
    report = simulate_release_seeds(seeds)
    seen = report.seen
    assert not report.failures
    assert seen[UNDER_A_LIMIT] < len(seeds) / 2
    assert seen[EXCUSED_ANSWERS] < seen["answer"] / 3
    exercised = [
        *(f"change: {change}" for change in CHANGES if change != "fee"),  # see the next test
        *(f"scope: {scope}" for scope in SCOPES),
        *(f"way: {way}" for way in ("stop", "crash", "empty")),
        "differing replay",
        "answer after a differing replay",
        "refused read",
    ]
    missing = [name for name in exercised if not seen[name]]
    run_until_seen(lambda seed: simulate_releases(seed).seen, missing, first=seeds.stop)


@pytest.mark.wide
@pytest.mark.parametrize(
    ("step", "cases"),
    [
        (Step(("limit",), "together", "crash"), {"went back", "accepted replay"}),
        (Step(("fee",), "withdrawn", "crash"), {UNSAMPLED, "repaired after a whole comparison"}),
        (
            Step(("limit",), "rolling", "mixed", is_careless=True),
            {FIRST_TIME, BEFORE_CRASH, WRONG_MAJORITY, "outvoted and restarted", "repair"},
        ),
        (Step(("surcharge",), "withdrawn", "stop", is_careless=True), {KEPT}),
    ],
    ids=["ways out", "hidden", "careless", "kept"],
)
@pytest.mark.timeout(900)  # several seeds
def test_the_cluster_heals_after_each_limit_and_way_out(step: Step, cases: set[str]) -> None:
    run_until_seen(lambda seed: simulate_releases(seed, [step]).seen, cases)


@pytest.mark.wide
def test_a_seed_always_gives_the_same_run() -> None:
    steps = [Step(("limit", "field"), "rolling", "mixed")]
    assert simulate_releases(1, steps) == simulate_releases(1, steps)


@pytest.mark.mutant
@pytest.mark.slow
@pytest.mark.interpreted
@pytest.mark.parametrize("mutant", [m for m in MUTANTS if m.expected_release], ids=lambda m: m.name)
def test_a_planted_bug_is_found(mutant) -> None:
    assert caught_by_releases(mutant) is not None
