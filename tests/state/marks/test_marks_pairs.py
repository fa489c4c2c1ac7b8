"""After a release, the state has what the converters make of the old one, or it was refused."""

import pytest

from harness.state.pairs.cells import CELLS
from harness.state.pairs.changes import LISTED_CHANGES
from harness.state.pairs.oracle import judge_release

SEED = 1
WIDE_PARTS = 12


def must_be_right(cell):
    """Return whether the marks say all. One on the items of a tuple cannot name its default."""
    if cell.change in LISTED_CHANGES:
        return True
    has_earlier_default = cell.default not in ("no default", "first default")
    return cell.mark == "with version" and not (cell.container == "tuple" and has_earlier_default)


def find_fault(cell):
    verdict = judge_release(cell)
    if cell.mark == "with back" and cell.change not in LISTED_CHANGES and not verdict.refusal:
        return "back= was accepted"
    return verdict.difference or (verdict.refusal if must_be_right(cell) else "")


@pytest.mark.slow
@pytest.mark.parametrize("cell", CELLS.sample(SEED, 24), ids=str)
def test_a_cell_is_right_or_refused(cell):
    assert find_fault(cell) == ""


@pytest.mark.wide
@pytest.mark.parametrize("part", range(WIDE_PARTS))
def test_all_pairs_of_choices_are_right_or_refused(part):
    faults = {cell: find_fault(cell) for cell in CELLS.cover(SEED)[part::WIDE_PARTS]}

    assert {cell: fault for cell, fault in faults.items() if fault} == {}
