"""Models that are restored column by column are those that a restore row by row would give."""

import gc
from contextlib import nullcontext
from functools import cached_property
from random import Random

import pytest
from pydantic import BaseModel, ConfigDict, PrivateAttr, RootModel

from harness.state.portraits import assert_same
from harness.state.typed_members import Members
from rafthttp import StateMachine
from rafthttp.state.values import columns
from rafthttp.state.values.columns import ROWS_MIN


class Plain(BaseModel):
    x: int = 0
    tags: list[str] = []

    @cached_property
    def doubled(self) -> int:
        return 2 * self.x


class Frozen(Plain):
    model_config = ConfigDict(frozen=True)


class WithState(Plain):
    def __setstate__(self, state):
        raise AssertionError("a restore runs no code of the class")

    def __setattr__(self, name, value):
        raise AssertionError("a restore runs no code of the class")


class WithExtra(Plain):
    model_config = ConfigDict(extra="allow")


class WithPrivate(Plain):
    _seen: int = PrivateAttr(7)


class WithSlot(Plain):
    __slots__ = ("note",)


class Empty(BaseModel):
    pass


class Root(RootModel[int]):
    root: int = 0


class Rows(StateMachine):
    rows: list[Plain | Frozen | WithState | WithExtra | WithPrivate | WithSlot | Empty | Root]
    again: list[Plain]


def make_row(kind, random):
    values = {"x": random.randrange(9), "tags": ["a"], "root": 1}
    if kind is WithExtra:
        values["more"] = 1
    names = [name for name in values if name in kind.model_fields or name == "more"]
    return kind(**{name: values[name] for name in names if random.random() < 0.5})


@pytest.mark.parametrize(
    ("kind", "is_plain"),
    [
        *((kind, True) for kind in (Plain, Frozen, WithState)),
        *((kind, False) for kind in (WithExtra, WithPrivate, WithSlot, Empty, Root)),
    ],
)
def test_each_kind_of_model_is_restored_whole(kind, is_plain, monkeypatch):
    filled = []
    fill_models = columns._fill_models
    monkeypatch.setattr(columns, "_fill_models", lambda *all: filled.append(fill_models(*all)))
    random = Random(1)
    member = Members(Rows).first
    rows = member.state.rows = [make_row(kind, random) for _ in range(2 * ROWS_MIN)]
    restored = member.restarted().state.rows
    assert_same(restored, rows)
    for after, before in zip(restored, rows, strict=True):
        assert after == before
        assert list(vars(after).items()) == list(vars(before).items())
        assert after.model_fields_set == before.model_fields_set
        assert after.model_extra == before.model_extra
        assert after.model_copy(deep=True) == before
    assert len({id(row.model_fields_set) for row in restored}) == len(rows)
    if columns.__file__.endswith(".py"):  # compiled code does not see the replacement
        assert bool(filled) is is_plain


def test_a_model_that_two_fields_have_stays_one_object():
    member = Members(Rows).first
    member.state.rows = [Plain(x=number) for number in range(ROWS_MIN)]
    member.state.again = member.state.rows[::-1]
    state = member.restarted().state
    assert list(map(id, state.again)) == list(map(id, reversed(state.rows)))


@pytest.mark.parametrize("fails", [False, True])
def test_a_restore_leaves_the_collector_as_the_application_has_set_it(fails):
    seen = []

    class Key(BaseModel):
        model_config = ConfigDict(frozen=True)
        text: str

        def __hash__(self):
            seen.append(gc.get_threshold()[0])
            if must_fail:
                raise MemoryError
            return hash(self.text)

    class Keyed(StateMachine):
        rows: dict[Key, int]

    must_fail = False
    member = Members(Keyed).first
    member.state.rows = {Key(text=f"{number:2000}"): number for number in range(2 * ROWS_MIN)}
    snapshot = member.snapshot()
    before = gc.get_threshold()
    gc.set_threshold(1234, 5, 6)
    try:
        seen.clear()
        must_fail = fails
        with pytest.raises(MemoryError) if fails else nullcontext():
            Members(Keyed).first.fsm.restore(snapshot)
        assert seen[0] > 1234
        assert (gc.get_threshold(), gc.isenabled()) == ((1234, 5, 6), True)
    finally:
        gc.set_threshold(*before)
