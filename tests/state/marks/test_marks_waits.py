"""A value that waits through releases is converted once by each, or it is refused."""

import os

import pytest

from harness.state.pairs.wait_oracle import judge_wait
from harness.state.pairs.waits import PLACES, TASKS, UNMARKED, Wait, sample_waits

SEED = int(os.environ.get("WAITS_SEED", "1"))
CELLS_PER_PLACE = 64


def is_marked(wait):
    """Return whether the programs declare all that a value needs to be right."""
    if not wait.has_versions or not wait.is_client_declared:
        return False
    if wait.course != "waits":
        return wait.course == "is new"
    is_kept = wait.place == "state" or (wait.place in TASKS and wait.releases == "one")
    return is_kept and wait.holder not in UNMARKED


@pytest.mark.wide
@pytest.mark.parametrize("place", PLACES)
def test_no_cell_is_wrong_and_the_marked_ones_are_right(place):
    outcomes = {wait: judge_wait(wait) for wait in sample_waits(place, SEED, CELLS_PER_PLACE)}
    marked = [outcome.verdict for wait, outcome in outcomes.items() if is_marked(wait)]

    assert {wait: one for wait, one in outcomes.items() if one.verdict == "wrong"} == {}
    assert marked.count("right") / len(marked) >= (0.9 if place in TASKS else 1)


@pytest.mark.slow
def test_a_remembered_none_is_withheld_unless_the_command_declares_no_result():
    wait = Wait("remembered result", "no mark", "None to a value", releases="then without marks")
    assert judge_wait(wait).verdict == "refused"


@pytest.mark.slow
@pytest.mark.parametrize(
    "wait",
    [
        Wait("state", "model with enum values", "renumber an enum", value=1),
        Wait("task from a command", "no class", "another unit"),
        Wait("task from a view", "dataclass", "shift literals", value=1),
        Wait("task from a Client", "only the parameter", "shift an enum", value=1),
        Wait("task of a worker", "only the parameter", "a time zone", "list"),
        Wait("dead letter", "pydantic model", "None to a value"),
        Wait("broadcast", "struct", "another unit", course="is new"),
        Wait("remembered result", "named tuple", "a value to None", course="is new"),
    ],
    ids=str,
)
def test_a_value_that_only_its_age_tells_apart_is_right(wait):
    assert judge_wait(wait) == ("right", "")
