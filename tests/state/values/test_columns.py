"""Objects that do not fit into columns keep all that they have, and damaged trees are refused."""

from dataclasses import dataclass

import pytest
from pydantic import BaseModel

from harness.state.portraits import assert_same
from harness.state.typed_members import Members
from rafthttp import StateMachine
from rafthttp.state.values.columns import _MIXED, ROWS_MIN, ColumnReader
from rafthttp.state.values.reader import UnreadableError


@dataclass
class Open:
    x: int
    y: int = 0


@dataclass(slots=True)
class Slotted:
    x: int


class Model(BaseModel):
    x: int
    _seen: int


class Rows(StateMachine):
    rows: list[Open | Slotted | Model]


@pytest.mark.parametrize("count", [1, ROWS_MIN])
@pytest.mark.parametrize(
    ("kind", "change"),
    [
        (Open, lambda row: setattr(row, "note", "kept")),
        (Slotted, lambda row: delattr(row, "x")),
        (Model, lambda row: setattr(row, "_seen", 7)),
    ],
)
def test_rows_with_more_or_fewer_attributes_survive_a_snapshot(kind, change, count):
    member = Members(Rows).first
    member.state.rows = [kind(x=number) for number in range(ROWS_MIN)]
    for row in member.state.rows[-count:]:
        change(row)
    assert_same(member.restarted().state.rows, member.state.rows)


def as_list(columns):
    return {"": ".list", "v": [], "i": columns}


@pytest.mark.parametrize(
    ("tree", "says"),
    [
        (as_list({"": "Open", "#": 2, "o": False, "c": {"x": [1, 2], "y": [1]}}), "differ in len"),
        (as_list({"": ".list", "#": 2, "o": False, "n": [1, 1], "i": [1, 2, 3]}), "wrong length"),
        (as_list({"": _MIXED, "#": 2, "k": b"\0\0", "i": [[1]]}), "wrong length"),
        (as_list("text"), "a list was expected"),
        ({"": -1}, "object -1 is not known"),
        ({"": ".future", "v": []}, "has no class future"),
        ({"": "Open", "y": 1}, r"Open\.x is new and needs a default"),
    ],
)
def test_a_damaged_tree_is_refused(tree, says):
    with pytest.raises(UnreadableError, match=says):
        ColumnReader(Members(Rows).first.fsm.rules.of[""].table).value(tree)
