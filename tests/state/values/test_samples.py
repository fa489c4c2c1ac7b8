"""A sample of any state is small, equal on equal copies, and finds a difference in new items."""

import random
import tracemalloc
from collections import OrderedDict, defaultdict, deque
from dataclasses import dataclass
from typing import Any

import msgspec
import pytest
from pydantic import BaseModel
from sortedcontainers import SortedDict

from harness.state.typed_members import Members
from harness.suite.sizes import some_quick
from rafthttp import StateMachine, command
from rafthttp.state.values import samples

SIZE = 20_000
LONG = 1 << 17


@dataclass
class Item:
    content: Any = None


class Model(BaseModel, extra="allow"):
    content: Any = None


class Name(str):
    __slots__ = ()


class Tally(dict):
    pass


class Store(StateMachine):
    content: Any = None
    classes: tuple[Item, Model] | None = None

    @command
    def visit(self) -> None:
        pass


FIELDS = [f"field_{number}" for number in range(300)]
Wide = type("Wide", (Store,), {"__annotations__": dict.fromkeys(FIELDS, list[Any])})


def start(machine=Store, *, was_format_1=False):
    members = Members(machine, format_number=1 if was_format_1 else 2)
    if was_format_1:
        members.apply(members.first.fsm.activation())
    return members


def taken(member, count=6):
    rules = member.fsm.rules
    return [rules.sample(index, rules) for index in range(count)]


def nested(last, depth=20):
    return (
        {**dict.fromkeys(range(9), (nested(0, 0),)), 9: nested(last, depth - 1)} if depth else last
    )


def bushy(last):
    value, other = last, 0
    for _ in range(6):
        value, other = [other] * 9 + [value], [other] * 10
    return value


def pairs(last):
    return {**dict.fromkeys(range(SIZE), 0), SIZE: last}


def cyclic(last):
    root = Item()
    root.content = [Item(last), Item(root)]
    return root


KEPT = {
    "nested": nested,
    "cyclic": cyclic,
    "object": lambda last: Item(Model(content=pairs(last))),
    "extra fields": lambda last: Model(**{str(key): item for key, item in pairs(last).items()}),
    "deque": lambda last: deque(pairs(last).values()),
    "OrderedDict": lambda last: OrderedDict(pairs(last)),
    "SortedDict": lambda last: SortedDict(pairs(last)),
    "text": lambda last: "é\ud800" * LONG + str(last),
    "key": lambda last: {(*range(SIZE), "x" * LONG + str(last)): 0},
    "bytearray": lambda last: bytearray(LONG) + bytes([last]),
    "memoryview": lambda last: memoryview(bytes([last]) + bytes(LONG)),
    "Raw": lambda last: msgspec.Raw(bytes(LONG) + bytes([last])),
    "Ext": lambda last: msgspec.msgpack.Ext(5, bytes(LONG) + bytes([last])),
    "integer": lambda last: -(2 + last) << 8 * LONG,
}
OTHERS = {
    "bushy": bushy,
    "subclass of text": lambda last: Name("x" * LONG + str(last)),
    "factory": lambda last: defaultdict(lambda: 0, pairs(last)),
    "key function": lambda last: SortedDict(abs, pairs(last)),
    "subclass of dict": lambda last: Tally(pairs(last)),
}


def assert_is_small(member, monkeypatch):
    read, opened = [], samples.opened
    monkeypatch.setattr(samples, "opened", lambda *given: read.append(1) or opened(*given))
    tracemalloc.start()
    try:
        found = taken(member, 2)
        assert tracemalloc.get_traced_memory()[1] < 100_000
    finally:
        tracemalloc.stop()
    assert len(read) < 2 * 150
    assert max(map(len, found)) < 20_000


@pytest.mark.parametrize("was_format_1", some_quick([False, True], every=2))
@pytest.mark.parametrize("shape", KEPT | OTHERS)
def test_a_sample_copies_nothing_large_and_has_the_newest_item(shape, was_format_1, monkeypatch):
    member, make = start(was_format_1=was_format_1).first, (KEPT | OTHERS)[shape]
    member.state.content = make(0)
    before = taken(member)
    assert_is_small(member, monkeypatch)
    member.state.content = make(1)
    assert taken(member) != before


@pytest.mark.parametrize("shape", some_quick(KEPT, every=8))
def test_a_restored_copy_has_the_same_samples(shape):
    member = start().first
    member.state.content = KEPT[shape](1)
    assert taken(member) == taken(member.restarted())


def test_values_that_cannot_be_read_are_left_out(monkeypatch):
    member, released, wide = start().first, memoryview(bytes(LONG)), Item()
    released.release()
    vars(wide).update((str(number), 0) for number in range(SIZE))
    member.state.content = [set(range(SIZE)), frozenset("abc"), object(), released, wide]
    before = taken(member)
    assert_is_small(member, monkeypatch)
    member.state.content[:3] = set("abc"), frozenset(range(SIZE)), object()
    assert taken(member) == before


@pytest.mark.slow
def test_many_fields_share_the_work_and_take_turns(monkeypatch):
    members = start(Wide)
    members.members.append(other := members.first.restarted())
    for member in members.members:
        for name in FIELDS:
            setattr(member.state, name, [[Item(number)] * 8 for number in range(8)])
    assert_is_small(other, monkeypatch)
    getattr(other.state, random.Random(0).choice(FIELDS)).append(0)
    for _ in range(1000):
        members.call(Store.visit)
        if members.first.fsm.history.checksum != other.fsm.history.checksum:
            return
    pytest.fail("no sample has the field")


def test_a_new_field_of_a_class_or_of_the_state_is_no_difference():
    @dataclass
    class Old:
        name: str

    @dataclass
    class New:
        name: str
        tags: tuple[str, ...] = ("a",)

    class Before(Store):
        items: list[Old]

    class After(Store):
        items: list[New]
        added: int

    old, new = Members(Before, After).members
    old.state.items.append(Old("a"))
    new.state.items += [New("a")]
    assert taken(old) == taken(new)
    new.state.items[0].name = "b"
    assert taken(old) != taken(new)
