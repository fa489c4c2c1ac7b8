"""A container keeps its sort key, factory and attributes, or the snapshot is refused by name."""

import copy
from collections import OrderedDict, defaultdict, deque
from functools import partial
from operator import itemgetter, neg
from typing import Any

import pytest
from pydantic import BaseModel
from sortedcontainers import SortedDict, SortedKeyList, SortedList

from harness.state.typed_members import Members
from harness.suite.sizes import some_quick
from rafthttp import StateMachine
from rafthttp.state.values.custom import dump_field


class Recent(OrderedDict):
    def __init__(self, size=3):
        super().__init__()
        self.size = size


class Slotted(dict):
    __slots__ = ("size",)

    def __init__(self, size=3):
        self.size = size


class Indexed(OrderedDict):
    def __init__(self):
        super().__init__()
        self.by_item = {}

    def __setitem__(self, key, item):
        super().__setitem__(key, item)
        self.by_item[item] = key


class Ranking(SortedDict):
    pass


class Lives(defaultdict):
    pass


def giving(value):
    return defaultdict(lambda: value)


def noted(container):
    container.note = 1
    return container


def member_with(default, value, format_number=2):
    class Game(StateMachine):
        field: dict[Any, Any] = default

    member = Members(Game, format_number=format_number).first
    if value is not None:
        member.state.field = value
    return member


DIFFERENT = [
    (lambda: SortedDict(lambda key: -key[0]), SortedDict(lambda key: key[0]), "sort key"),
    (lambda: SortedDict(itemgetter(0)), SortedDict(itemgetter(1)), "sort key"),
    (lambda: Ranking(itemgetter(0)), Ranking(), "sort key"),
    (lambda: defaultdict(lambda: 3), defaultdict(lambda: 5), "factory"),
    (lambda: defaultdict(lambda: 3), defaultdict(lambda: 3.0), "factory"),
    (lambda: giving(3), giving(5), "factory"),
    (
        lambda: defaultdict(partial(deque, maxlen=2)),
        defaultdict(partial(deque, maxlen=3)),
        "factory",
    ),
    (lambda: Lives(int), Lives(list), "factory"),
    (Recent, Recent(5), "attribute size"),
    (Slotted, Slotted(5), "attribute size"),
    (Indexed, noted(Indexed()), "attribute note"),
    (lambda: SortedDict(itemgetter(0)), noted(SortedDict(itemgetter(0))), "attribute note"),
]


@pytest.mark.parametrize("format_number", some_quick([2, 1], every=2))
@pytest.mark.parametrize(("make", "other", "what"), DIFFERENT)
def test_other_settings_than_those_of_the_default_are_refused(make, other, what, format_number):
    with pytest.raises(TypeError, match=rf"the field field of Game: a \w+ with another {what} "):
        member_with(make(), other, format_number).snapshot()


@pytest.mark.parametrize("make", some_quick([make for make, _, _ in DIFFERENT], every=10))
def test_the_settings_of_the_default_are_kept_after_a_copy_a_restart_or_clear(make):
    member = member_with(make(), None)
    for change in (lambda one: one, copy.deepcopy, lambda _: make()):
        field = member.state.field = change(member.state.field)
        field.update({(2, 1): "a", (1, 2): "b"})
        member = member.restarted()
        assert type(member.state.field) is type(field)
        assert list(member.state.field.items()) == list(field.items())
    member.state.field.clear()
    getattr(member.state.field, "by_item", {}).clear()
    assert member.restarted().state.field == {}


def test_a_command_may_write_the_lambda_of_the_default_again():
    default = defaultdict(lambda: 3)
    assert member_with(default, defaultdict(lambda: 3)).restarted().state.field["new"] == 3


def test_settings_that_data_can_name_are_kept():
    member = member_with(defaultdict(lambda: 3), defaultdict(list, a=deque([1], 2))).restarted()
    assert (member.state.field.default_factory, member.state.field["a"].maxlen) == (list, 2)
    assert member_with(SortedDict(neg), SortedDict()).restarted().state.field.key is None


@pytest.mark.parametrize(
    "inner",
    [
        giving(3),
        SortedDict(neg),
        noted(SortedDict()),
        SortedList(),
        SortedKeyList(key=neg),
        Recent(),
    ],
)
def test_a_nested_container_with_such_settings_is_refused(inner):
    with pytest.raises(TypeError, match=rf"the field field of Game: .*{type(inner).__name__}"):
        member_with({}, {"inner": inner}).snapshot()


def test_the_json_of_a_model_does_not_stand_for_a_container_with_another_factory():
    class Player(BaseModel):
        lives: defaultdict[str, int]

    assert dump_field(Player, "lives", defaultdict(int, a=1)) == b'{"a":1}'
    assert dump_field(Player, "lives", giving(3)) is None
