"""A class with a pending mark replays the commands of raft-http 0.12 as the old class ran them."""

import pytest

from harness.state.pairs.cells import Cell
from harness.state.pairs.oracle import Verdict, judge_replay

EUROS = "int to Decimal"
CONVERTED = "converted default"

CELLS = [
    Cell("pydantic model", "stored", EUROS, "build"),
    Cell("pydantic model", "only returned", EUROS, "build"),
    Cell("pydantic model", "only returned", "str to date", "assign"),
    Cell("pydantic model", "only returned", EUROS, "build", "tuple", CONVERTED),
    Cell("pydantic model", "stored", "str to enum", "dump"),
    Cell("pydantic model", "its tag changes", "rename all literals", "wrap"),
    Cell("pydantic model", "its tag changes", "rename one literal", "parse"),
    Cell("pydantic dataclass", "stored", EUROS, "dump"),
    Cell("pydantic dataclass", "in a union", EUROS, "parse", "list"),
    Cell("pydantic dataclass", "only returned", EUROS, "build", "optional", "unused default"),
    Cell("dataclass", "only returned", "default", "build"),
    Cell("dataclass", "only returned", "a value to None", "build", default=CONVERTED),
    Cell("dataclass", "stored", EUROS, "build", "tuple", CONVERTED),
    Cell("dataclass", "stored", "int to an equal Decimal", "build", "tuple", CONVERTED),
    Cell("named tuple", "stored", EUROS, "build", default=CONVERTED),
    Cell("attrs", "stored", "a value to None", "copy", default=CONVERTED),
    Cell("attrs", "stored", "a value to None", "copy", default="unused default", value=1),
]


@pytest.mark.slow
@pytest.mark.parametrize("cell", CELLS, ids=str)
def test_the_replay_gives_the_state_of_the_old_class(cell):
    assert judge_replay(cell) == Verdict()
