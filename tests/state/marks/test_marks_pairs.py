"""Until its activation, a release answers and stores what the old program does, or says why not."""

import pytest

from harness.state.pairs.cells import Cell, cover_choices, sample_cells
from harness.state.pairs.changes import CHANGES
from harness.state.pairs.oracle import judge
from rafthttp.state.marks.gaps import Gap

SEED = 1
WIDE_PARTS = 8

MENDED = [
    Cell("pydantic model", "stored", "int to Decimal", "build", "query", "new"),
    Cell("pydantic model", "only returned", "int to Decimal", "build", "query", "new"),
    Cell("pydantic model", "only returned", "str to date", "assign", "query", "old"),
    Cell("pydantic model", "only returned", "int to Decimal", "build", "command", "new"),
    Cell("pydantic model", "stored", "str to enum", "dump", "command", "old"),
    Cell("dataclass", "only returned", "default", "build", "query", "old"),
    Cell("named tuple", "stored", "type and default", "build", "query", "old"),
]

OF_PYDANTIC_DATACLASSES = [
    Cell("pydantic dataclass", "stored", "int to Decimal", "dump", "command", "new"),
    Cell("pydantic dataclass", "in a union", "items of a list", "parse", "query", "new"),
    Cell("pydantic dataclass", "only returned", "type beside None", "build", "query", "new"),
]

ASSIGNING = [
    Cell("pydantic dataclass", "stored", "int to Decimal", "assign", "command", "new"),
    Cell("pydantic model", "stored", "type by a migration", "assign", "query", "old"),
]

WARNED = {
    Gap.SECOND_CLASS: Cell(
        "dataclass", "stored", "rename an enum value", "compare", "command", "new"
    ),
    Gap.DUMPED_NAMES: Cell("attrs", "stored", "rename", "dump", "command", "old"),
    Gap.SENT_KEYS: Cell("typed dictionary", "stored", "split", "copy", "task", "new"),
    Gap.NO_CONVERTER: Cell(
        "pydantic model", "stored", "type by a migration", "build", "query", "old"
    ),
    Gap.BY_MSGSPEC: Cell("struct", "stored", "int to Decimal", "parse", "command", "new"),
}


def list_allowed_refusals(cell):
    """Return who may refuse in a cell. Each of these refusals is in the reference."""
    change = CHANGES[cell.change]
    allowed = []
    if cell.kind == "struct" and change.is_about_default and cell.role != "only returned":
        allowed.append("the start")
    if cell.is_message and cell.caller == "new":  # the message has the new shape
        allowed.append(f"the old {cell.place}")
    if cell.is_message and change.migration:  # which converts no message
        allowed.append(f"the new {cell.place}")
    if cell.change == "type by a migration" and "pydantic" in cell.kind and cell.caller == "new":
        allowed.append("the call")  # pydantic has given its argument the new type
    return tuple(allowed)


def is_acceptable(cell, verdict):
    if verdict.refusal:
        return verdict.refusal.startswith(list_allowed_refusals(cell))
    return not verdict.difference or bool(verdict.warnings)


@pytest.mark.slow
@pytest.mark.parametrize("cell", sample_cells(SEED, 24), ids=str)
def test_a_cell_is_right_or_refused_or_warned_of(cell):
    verdict = judge(cell)

    assert is_acceptable(cell, verdict), verdict


@pytest.mark.wide
@pytest.mark.parametrize("part", range(WIDE_PARTS))
def test_all_pairs_of_choices_are_right_or_refused_or_warned_of(part):
    verdicts = {cell: judge(cell) for cell in cover_choices(SEED)[part::WIDE_PARTS]}

    assert {cell: one for cell, one in verdicts.items() if not is_acceptable(cell, one)} == {}


@pytest.mark.slow
@pytest.mark.parametrize("cell", MENDED, ids=str)
def test_a_cell_that_a_switch_covers_is_right_without_a_warning(cell):
    assert judge(cell) == ("", "", ())


@pytest.mark.slow
@pytest.mark.parametrize("cell", OF_PYDANTIC_DATACLASSES, ids=str)
def test_a_pydantic_dataclass_is_right_even_where_an_early_pydantic_causes_a_warning(cell):
    verdict = judge(cell)

    assert verdict.difference == verdict.refusal == ""


@pytest.mark.slow
@pytest.mark.parametrize("cell", ASSIGNING, ids=str)
def test_a_validated_assignment_is_right_or_warned_of(cell):
    verdict = judge(cell)

    assert bool(verdict.difference) == bool(verdict.warnings), verdict


@pytest.mark.slow
@pytest.mark.parametrize("place", ["task", "subscriber"])
def test_old_code_refuses_a_model_with_euros_and_does_not_take_them_for_cents(place):
    verdict = judge(Cell("pydantic model", "stored", "int to Decimal", "copy", place, "new"))

    assert (
        verdict.refusal == f"the old {place}: a later release has changed the type of Order.price"
    )


@pytest.mark.slow
@pytest.mark.parametrize(("gap", "cell"), WARNED.items(), ids=str)
def test_a_cell_that_no_switch_covers_is_warned_of_by_its_mark(gap, cell):
    verdict = judge(cell)

    assert verdict.difference
    assert [gap.value in warning for warning in verdict.warnings] == [True]
