"""A waiting value that release 0.11 converts rightly stays right, and its release is accepted."""

import json

import pytest

from harness.processes.program import Program
from harness.releases.library import FIRST_WITH_PAUSES, ROOT, build
from harness.state.pairs.todays_product import TODAY
from harness.state.pairs.wait_oracle import Outcome, judge_wait
from harness.state.pairs.waits import WAITS

pytestmark = [pytest.mark.wide, pytest.mark.process, pytest.mark.timeout(600)]

SEED = 1
PARTS = 16


def judge_with_0_11(waits, directory):
    """Return the outcomes under that release, with the `Members` that its own tests have."""
    release = build(FIRST_WITH_PAUSES)
    show = ["git", "show", f"{FIRST_WITH_PAUSES}:harness/state/typed_members.py"]
    members = Program.run(show, cwd=ROOT, capture_output=True, check=True).stdout
    (directory / "typed_members.py").write_bytes(members)
    file = directory / "waits.json"
    file.write_text(json.dumps(waits))
    environment = release.environment(directory, directory)
    output = release.run(environment, "harness.state.pairs.waits_in_0_11", file)
    return [Outcome(*one) for one in json.loads(output)]


@pytest.mark.parametrize("part", range(PARTS))
def test_a_cell_that_is_right_in_0_11_stays_right_and_is_not_refused(part, tmp_path):
    waits = WAITS.cover(SEED)[part::PARTS]
    earlier = judge_with_0_11(waits, tmp_path)
    right = [wait for wait, outcome in zip(waits, earlier, strict=True) if outcome.is_right]

    outcomes = {wait: judge_wait(wait, TODAY) for wait in right}

    assert len(waits) / 3 < len(right) < len(waits)
    assert {wait: one for wait, one in outcomes.items() if not one.is_right} == {}
