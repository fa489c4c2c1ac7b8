"""Until its activation, a release answers and stores what the old program does, or says why not."""

import pytest

from harness.state.pairs.cells import CELLS, Cell
from harness.state.pairs.changes import build_change
from harness.state.pairs.oracle import judge
from harness.state.pairs.retypings import RETYPINGS
from rafthttp.state.marks.gaps import Gap

SEED = 1
WIDE_PARTS = 24

MENDED = [
    Cell("pydantic model", "stored", "int to Decimal", "build", "query", "new"),
    Cell("pydantic model", "only returned", "int to Decimal", "build", "query", "new"),
    Cell("pydantic model", "only returned", "str to date", "assign", "query", "old"),
    Cell("pydantic model", "only returned", "int to Decimal", "build", "command", "new"),
    Cell("pydantic model", "stored", "str to enum", "dump", "command", "old"),
    Cell("dataclass", "only returned", "default", "build", "query", "old"),
    Cell(
        "named tuple",
        "stored",
        "int to Decimal",
        "build",
        "query",
        "old",
        default="converted default",
    ),
    Cell(
        "attrs", "stored", "a value to None", "copy", "command", "new", default="converted default"
    ),
    Cell(
        "attrs",
        "stored",
        "a value to None",
        "copy",
        "command",
        "new",
        default="unused default",
        value=1,
    ),
    Cell(
        "dataclass",
        "only returned",
        "a value to None",
        "build",
        "command",
        "old",
        default="converted default",
    ),
    Cell(
        "pydantic model",
        "only returned",
        "int to Decimal",
        "build",
        "command",
        "old",
        "tuple",
        "converted default",
    ),
    Cell("pydantic model", "its tag changes", "rename all literals", "wrap", "command", "new"),
    Cell("pydantic model", "its tag changes", "rename one literal", "parse", "query", "old"),
    Cell(
        "dataclass",
        "stored",
        "int to Decimal",
        "build",
        "command",
        "new",
        "tuple",
        "converted default",
    ),
    Cell(
        "dataclass",
        "stored",
        "int to an equal Decimal",
        "build",
        "command",
        "old",
        "tuple",
        "converted default",
    ),
]

OF_PYDANTIC_DATACLASSES = [
    Cell("pydantic dataclass", "stored", "int to Decimal", "dump", "command", "new"),
    Cell("pydantic dataclass", "in a union", "int to Decimal", "parse", "query", "new", "list"),
    Cell(
        "pydantic dataclass",
        "only returned",
        "int to Decimal",
        "build",
        "query",
        "new",
        "optional",
        "unused default",
    ),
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
    Gap.BOTH_TYPES: Cell("dataclass", "stored", "shift literals", "compare", "command", "new"),
    Gap.NO_CONVERTER: Cell("named tuple", "stored", "type by a migration", "wrap", "query", "old"),
    Gap.BY_MSGSPEC: Cell("struct", "stored", "int to Decimal", "parse", "command", "new"),
}


def list_allowed_refusals(cell):
    """Return who may refuse in a cell. Each of these refusals is in the reference."""
    change = build_change(cell)
    allowed = []
    has_new_default = change.is_about_default or cell.default != "no default"
    if cell.kind == "struct" and has_new_default and cell.role != "only returned":
        allowed.append("the start")
    has_mark = cell.change in RETYPINGS and cell.kind != "typed dictionary"  # a `dict` has none
    has_way_back = cell.place == "subscriber" and has_mark
    if cell.is_message and cell.caller == "new" and not has_way_back:  # it has the new shape
        allowed.append(f"the old {cell.place}")
    if cell.is_message and change.migration:  # which converts no message
        allowed.append(f"the new {cell.place}")
    is_validated = cell.kind.startswith(("pydantic", "model"))
    if cell.change == "type by a migration" and is_validated and cell.caller == "new":
        allowed.append("the call")  # pydantic has given its argument the new type
    return tuple(allowed)


def is_acceptable(cell, verdict):
    if verdict.refusal.startswith("the call") and Gap.BOTH_TYPES.value in str(verdict.warnings):
        return True  # its earlier value would look converted
    if verdict.refusal:
        return verdict.refusal.startswith(list_allowed_refusals(cell))
    return not verdict.difference or bool(verdict.warnings)


@pytest.mark.slow
@pytest.mark.parametrize("cell", CELLS.sample(SEED, 24), ids=str)
def test_a_cell_is_right_or_refused_or_warned_of(cell):
    verdict = judge(cell)

    assert is_acceptable(cell, verdict), verdict


@pytest.mark.wide
@pytest.mark.parametrize("part", range(WIDE_PARTS))
def test_all_pairs_of_choices_are_right_or_refused_or_warned_of(part):
    verdicts = {cell: judge(cell) for cell in CELLS.cover(SEED)[part::WIDE_PARTS]}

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
def test_an_old_task_refuses_a_model_with_euros_and_does_not_take_them_for_cents():
    verdict = judge(Cell("pydantic model", "stored", "int to Decimal", "copy", "task", "new"))

    assert verdict.refusal == "the old task: a later release has changed the type of Order.price"


@pytest.mark.slow
@pytest.mark.parametrize(("gap", "cell"), WARNED.items(), ids=str)
def test_a_cell_that_no_switch_covers_is_warned_of_by_its_mark(gap, cell):
    verdict = judge(cell)

    assert verdict.difference
    assert [gap.value in warning for warning in verdict.warnings] == [True]
