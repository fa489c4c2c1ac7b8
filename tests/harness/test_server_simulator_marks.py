"""Simulated releases rename, remove, retype and migrate through faults, and lose no write.

`test_server_simulator_releases.py` runs the planted bugs of both kinds of releases.
"""

import pytest

from harness.mutants import MUTANTS, planted
from harness.runs.search import first_failure, run_until_seen
from harness.server_simulator.releases.marks import MarkedStep, simulate_mark_seeds, simulate_marks
from harness.server_simulator.releases.marks.late_sources import SOURCES_WERE_LATE
from harness.server_simulator.releases.marks.programs import CHANGES, FLAWS
from harness.server_simulator.releases.marks.run import ALL_SKIPPED
from harness.server_simulator.releases.marks.steps import MOMENTS, PAUSE_MOMENTS, SCOPES, STRIKES
from harness.simulate import main

MARKED = ("index", "remove", "rename", "retype")


def missing(report, *cases: str) -> list[str]:
    return [case for case in cases if not report.seen[case]]


@pytest.mark.wide
def test_a_migration_outlasts_the_kill_of_the_leader_in_its_trial() -> None:
    step = MarkedStep(MARKED, "together", "stop", strike="kill leader")
    seen = run_until_seen(
        lambda seed: simulate_marks(seed, [step]).seen, ["late order refused"], first=1
    )
    assert seen["strike: kill leader"]


@pytest.mark.wide
def test_a_sole_member_goes_back_after_a_failed_trial_and_then_migrates() -> None:
    report = simulate_marks(1, [MarkedStep(MARKED, "together", "crash", flaw="set order")], 1)
    assert missing(report, "went back", "trial") == []


@pytest.mark.wide
@pytest.mark.parametrize(
    ("step", "cases"),
    [
        pytest.param(
            MarkedStep(MARKED, "held", "stop", strike="cut off leader", moment="write"),
            ["activate_release", "strike: cut off leader"],
            id="hold",
        ),
        pytest.param(
            MarkedStep(("index",), "together", "stop", strike="power off follower"),
            ["strike: power off follower"],
            id="power cut",
        ),
        pytest.param(
            MarkedStep(("remove",), "rolling", "stop", is_slow=True), ["too slow"], id="slow"
        ),
        pytest.param(
            MarkedStep(MARKED, "withdrawn", "mixed", strike="kill leader", moment="pause"),
            ["forgotten pause", "skipped an earlier command", "strike: kill leader"],
            id="forgotten pause",
        ),
        pytest.param(
            MarkedStep(("index",), "together", "stop", has_guests=True),
            ["result unavailable"],
            id="retry",
        ),
        pytest.param(MarkedStep(MARKED, "together", "crash"), [ALL_SKIPPED], id="all crash"),
        pytest.param(
            MarkedStep(MARKED, "together", "stop", cleans=True, restores=True),
            ["marks deleted", "backup refused", "restore"],
            id="older backup",
        ),
    ],
)
def test_a_release_becomes_active_and_keeps_every_value(step, cases) -> None:
    run_until_seen(lambda seed: simulate_marks(seed, [step]).seen, cases)


@pytest.mark.wide
def test_callers_and_tasks_get_their_values_though_the_leader_dies_in_the_pause() -> None:
    step = MarkedStep(
        ("move", "split", "unit"), "rolling", "stop", strike="kill leader", moment="activation"
    )
    events = [
        "late booking refused",
        "client refused across a conversion",
        "refused key used again",
        *(f"task waits through: {change}" for change in step.changes),
    ]
    run_until_seen(lambda seed: simulate_marks(seed, [step]).seen, events)


@pytest.mark.wide
def test_callers_keep_their_results_through_a_release_that_converts_nothing() -> None:
    steps = [MarkedStep(("remove", "rename"), "rolling", "stop", has_guests=True)]
    events = [
        "node calls through an activation",
        "client calls through an activation",
        "old client served",
        "result repeated after an activation",
    ]
    run_until_seen(lambda seed: simulate_marks(seed, steps).seen, events)


@pytest.mark.wide
@pytest.mark.parametrize("moment", ["pause", "resume", "trial", "write", "activation"])
@pytest.mark.parametrize("strike", ["kill leader", "kill all"])
@pytest.mark.timeout(900)  # several seeds
def test_a_paused_release_outlasts_a_kill_at_each_step(strike, moment) -> None:
    step = MarkedStep(("split", "unit"), "paused", "crash", strike=strike, moment=moment)
    events = [f"strike: {strike}", "PausedError", "task waits through: unit"]
    run_until_seen(lambda seed: simulate_marks(seed, [step]).seen, events)


@pytest.mark.wide
def test_a_pause_outlasts_a_failed_trial_and_its_backup_is_not_paused() -> None:
    step = MarkedStep(MARKED, "paused", "stop", flaw="raises", is_slow=True, restores=True)
    events = ["ready during a pause", "resume_release", "restore"]
    run_until_seen(lambda seed: simulate_marks(seed, [step]).seen, events)


@pytest.mark.wide
def test_a_backup_goes_through_a_converter_and_a_later_migration() -> None:
    steps = [
        MarkedStep(("unit",), "together", "stop", cleans=True),
        MarkedStep(("move",), "together", "stop", restores=True),
    ]
    events = ["payment: VersionError", "restore through each release"]
    run_until_seen(lambda seed: simulate_marks(seed, steps, 1).seen, events, first=2)


@pytest.mark.wide
def test_a_copy_that_has_skipped_a_deleted_command_is_repaired() -> None:
    step = MarkedStep(("delete",), "rolling", "stop")
    run_until_seen(lambda seed: simulate_marks(seed, [step]).seen, ["skipped a deleted command"])


@pytest.mark.wide
def test_the_earlier_release_heals_copies_that_have_all_skipped_a_call() -> None:
    step = MarkedStep(("delete",), "together", "stop", strands_call=True)
    run_until_seen(lambda seed: simulate_marks(seed, [step]).seen, [ALL_SKIPPED])


@pytest.mark.wide
def test_random_releases_with_marks_keep_every_value() -> None:
    """A run fails if a read or an activation differs from the value that `model` has computed."""
    report = simulate_mark_seeds(range(2))
    assert not report.failures
    cases = missing(report, "trial", "late call applied", "marks deleted", "restore")
    run_until_seen(lambda seed: simulate_marks(seed).seen, cases, first=2)


@pytest.mark.soak
@pytest.mark.timeout(3000)
def test_many_seeds_meet_every_change_flaw_and_strike() -> None:
    report = simulate_mark_seeds(range(2, 150))
    assert not report.failures
    names = {
        "change": CHANGES,
        "flaw": FLAWS,
        "scope": SCOPES,
        "strike": STRIKES,
        "moment": MOMENTS + PAUSE_MOMENTS,
    }
    cases = [f"{kind}: {name}" for kind in names for name in names[kind]]
    assert missing(report, *cases, "servers: 1", "activation of several migrations") == []
    # The members judge for themselves that they were late. A fault in that would make it common.
    assert 0 < report.seen[SOURCES_WERE_LATE] < report.seen["change: delete"] / 5


@pytest.mark.wide
def test_a_seed_with_marks_always_gives_the_same_run() -> None:
    steps = [MarkedStep(MARKED, "together", "crash", strike="kill all", moment="write")]
    assert simulate_marks(1, steps) == simulate_marks(1, steps)


@pytest.mark.mutant
@pytest.mark.slow
@pytest.mark.interpreted
def test_the_command_prints_how_to_repeat_a_failure(capsys: pytest.CaptureFixture[str]) -> None:
    with planted(next(mutant for mutant in MUTANTS if mutant.name == "removed_parts_stay")):
        failure = first_failure(simulate_marks, "InvariantError: values: ")
        assert failure is not None
        assert main(["--marks", "--first", str(failure.seed), "--seeds", "1", "--jobs", "1"]) == 1
    printed = capsys.readouterr().out
    assert f"seed {failure.seed}: InvariantError: values: " in printed
    assert f"to repeat it: simulate_marks({failure.seed})\n" in printed
