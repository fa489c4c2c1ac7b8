"""The comparison of whole copies finds a difference anywhere, in entries of a bounded size."""

import random
from collections import OrderedDict, deque
from dataclasses import dataclass, field
from datetime import datetime
from typing import Any

import pytest
from msgspec.structs import replace
from pydantic import BaseModel

from harness.typed_members import Members
from rafthttp import StateMachine, command
from rafthttp.state import comparison
from rafthttp.state.cluster import ClusterState
from rafthttp.state.comparison import Sweep
from rafthttp.state.values.checksums import Checksums


@dataclass(eq=False)
class Item:
    count: int = 0
    parts: list[Any] = field(default_factory=list)


GUEST = Item(7)


class Store(StateMachine):
    content: Any = None
    items: list[Item]

    @command
    def add_guest(self) -> list[Item]:
        self.items.append(GUEST)
        return [GUEST, self.items[0]]


@pytest.fixture(autouse=True)
def small_parts(monkeypatch):
    monkeypatch.setattr(comparison, "WORK_MAX", 20)


def sweep(members, between=lambda: None):
    """Compare all copies. Return whether they are equal, and the number of entries."""
    before, parts = len(members.log), Sweep(members.first.fsm.rules)
    while found := parts.next_parts(members.first.fsm.rules):
        members.call(ClusterState.compare, found)
        between()
    return len({one.fsm.history.checksum for one in members.members}) == 1, len(
        members.log
    ) - before


def tree(rng, leaves, depth=3):
    if not depth or rng.random() < 0.2:
        leaves.append(Item(rng.randrange(9)))
        return leaves[-1]
    parts = [tree(rng, leaves, depth - 1) for _ in range(rng.choice((1, 3, 12 * depth - 8)))]
    make = rng.choice((list, tuple, deque, dict, OrderedDict, Item))
    return (
        Item(0, parts)
        if make is Item
        else make(enumerate(parts))
        if issubclass(make, dict)
        else make(parts)
    )


@pytest.mark.parametrize("seed", range(30))
def test_a_difference_is_found_wherever_it_is(seed):
    members, leaves = Members(Store, Store), []
    for member in members.members:
        leaves.clear()
        member.state.content = tree(random.Random(seed), leaves)
        member.fsm.history.next_sample_ns = 1 << 63  # only the sweep can find it
    assert sweep(members)[0]
    random.Random(seed).choice(leaves).count += 1
    assert not sweep(members)[0]


@pytest.mark.parametrize(
    ("one", "other"),
    [
        (5, 5.0),
        (1, True),
        ([1], (1,)),
        ({"a": 1, "b": 2}, {"b": 2, "a": 1}),
        (deque(maxlen=1), deque()),
    ],
)
def test_values_that_are_equal_but_behave_differently_differ(one, other):
    members = Members(Store, Store)
    for member, value in zip(members.members, (one, other), strict=True):
        member.state.content = {"key": value, **dict.fromkeys(range(100))}
    assert not sweep(members)[0]


def test_the_key_of_a_value_that_is_divided_is_compared():
    members = Members(Store, Store)
    for member, key in zip(members.members, "ab", strict=True):
        member.state.content = {key: list(range(100)), **dict.fromkeys(range(100))}
    assert not sweep(members)[0]


def test_deletions_meanwhile_hide_no_item():
    members = Members(Store, Store)
    for member in members.members:
        member.state.content = list(range(1000))
    members.first.state.content[500] = -1

    def delete():
        for member in members.members:
            del member.state.content[:5]

    assert not sweep(members, delete)[0]


def test_a_constant_of_the_program_is_no_difference_after_a_restore():
    members = Members(Store)
    members.call(Store.add_guest)
    members.members.append(members.first.restarted())
    _, entry = members.first.fsm.encode(Store.add_guest, (), {})
    for member in members.members:
        member.fsm.apply(type(members.log[0])(3, 1, members.log[0].type, entry, b"", 1 << 62))
    members.log.append(members.log[-1])
    assert [len(set(one.state.items)) for one in members.members] == [1, 2]
    assert sweep(members)[0]


def tenants(size):
    return {tenant: {key: Item(key) for key in range(size // 4)} for tenant in range(4)}


def with_one_large_table(size):
    table = list(range(size))
    return [Item(0, table) for _ in range(size)]


def with_parents(size):
    root = Item()
    root.parts += [Item(0, [root]) for _ in range(size)]
    return root


@pytest.mark.parametrize("make", [tenants, with_one_large_table, with_parents])
def test_the_work_grows_as_the_state_does(make, monkeypatch):
    made = []
    monkeypatch.setattr(
        comparison, "Checksums", lambda table: made.append(Checksums(table)) or made[-1]
    )

    def work(size):
        made.clear()
        members = Members(Store)
        members.first.state.content = make(size)
        sweep(members)
        return sum(one.work for one in made), max(one.work for one in made)

    (small, _), (large, largest_entry) = work(200), work(2000)
    assert large < 12 * small
    assert make is not tenants or largest_entry < 4 * comparison.WORK_MAX


class Review(BaseModel):
    at: datetime
    text: str = ""


class Reviews(StateMachine):
    reviews: list[Review]
    price: float
    extra: dict[str, Any]

    @command
    def review(self) -> None:
        self.reviews.append(Review(at=self.entry.time))
        self.price = 5

    @command
    def tag(self) -> None:
        self.extra["tags"] = ("a", "b")

    @command
    def charge(self) -> float:
        return self.price


@pytest.mark.parametrize(("function", "is_equal"), [(Reviews.review, True), (Reviews.tag, False)])
def test_after_format_1_only_changed_values_count(function, is_equal):
    members = Members(Reviews, format_number=1)
    members.call(function)
    members.members.append(members.first.restarted())
    for _ in range(2):  # a later activation keeps it so
        members.apply(members.first.fsm.activation())
    _, entry = members.first.fsm.encode(Reviews.charge, (), {})
    members.log.append(replace(members.log[-1], index=len(members.log) + 1, data=entry))
    for member in members.members:
        member.fsm.apply(members.log[-1])
    assert sweep(members)[0] is is_equal
