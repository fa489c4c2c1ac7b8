"""An activation gives new fields and attributes their defaults, so that all copies are equal."""

import random
from collections import OrderedDict, defaultdict, deque
from dataclasses import dataclass, field
from decimal import Decimal
from functools import cached_property
from typing import Any

import pytest
from pydantic import BaseModel, create_model
from sortedcontainers import SortedDict

from harness.state.portraits import assert_same
from harness.state.typed_members import Members
from harness.state.value_releases import ITEM_CLASSES
from harness.suite.sizes import some_quick
from rafthttp import StateMachine, command
from rafthttp.state.replica import new_parts
from rafthttp.state.values import resets


@dataclass
class Link:
    to: Any


class Holder(BaseModel, extra="allow"):
    body: Any = None
    _hidden: Any = None


def hidden(item):
    holder = Holder(extra=[item])
    holder._hidden = item
    return holder


def ring(item):
    first = Link(None)
    first.to = [Link(Link(first)), item]
    return first


PLACES = [
    lambda item: item,
    lambda item: [item, item],
    lambda item: (1, (item,)),
    lambda item: {item: [item]},
    lambda item: {(item, 1): 1, "plain": 2},
    lambda item: OrderedDict(b=item, a=1),
    lambda item: OrderedDict([(item, 1), ("a", 2)]),
    lambda item: defaultdict(list, a=[item]),
    lambda item: SortedDict(a=item),
    lambda item: deque([item], 3),
    lambda item: Holder(body=item),
    lambda item: [Link(item) for _ in range(40)],
    hidden,
    ring,
]


def release(library, number):
    """Return a program. Each later one has a further field and attribute, which `add` fills."""
    added = dict(list({"fee": 0, "tax": Decimal("0.5")}.items())[:number])
    kind = ITEM_CLASSES[library](**added)

    class Shop(StateMachine):
        named: kind | Link | Holder | None = None
        items: list[Any]
        last: Any = None

        @command
        def add(self, place: int, amount: int) -> None:
            filled = {name: type(one)(amount) for name, one in added.items()}
            self.last = kind(name=f"n{len(self.items)}", **filled)
            self.items.append(PLACES[place](self.last))
            for name in added:
                setattr(self, name, getattr(self, name) + 1)

    return type(
        "Shop", (Shop,), {"__annotations__": dict.fromkeys(added, int)} | dict.fromkeys(added, 0)
    )


def assert_equal_copies(members):
    for member in members:
        assert_same(vars(member.state), vars(members[0].state))
        for one in member.state.items:
            if isinstance(one, dict):
                assert all(key in one for key in list(one))


@pytest.mark.parametrize(
    "seed", [0, *(pytest.param(one, marks=pytest.mark.wide) for one in range(1, 21))]
)
def test_copies_are_equal_after_an_activation_wherever_they_took_snapshots(monkeypatch, seed):
    rng, library = random.Random(seed), list(ITEM_CLASSES)[seed % len(ITEM_CLASSES)]
    monkeypatch.setattr(resets, "_GROUP_MAX", rng.choice([2, 512]))
    programs = [release(library, number) for number in range(3)]
    cluster = Members(*[programs[0]] * 3)

    def work():
        for _ in range(rng.randrange(4)):
            add = type(cluster.first.state).add
            cluster.call(add, rng.randrange(len(PLACES)), rng.choice([0, 7]))

    def restart(at, program):
        old = cluster.members[at]
        is_clean = rng.random() < 0.8
        cluster.members[at] = old.restarted(program) if is_clean else cluster.replayed(program)
        work()

    for number in (1, 2):
        work()
        restart(rng.randrange(3), programs[number])
        restart(rng.randrange(3), programs[number - 1])
        for at in [*rng.sample(range(3), 3), rng.randrange(3)]:
            restart(at, programs[number])
        cluster.apply(cluster.first.fsm.activation())
        assert getattr(cluster.first.state, ["fee", "tax"][number - 1]) == 0
        assert_equal_copies([*cluster.members, cluster.replayed()])
        cluster.call(programs[number].add, 0, 3)
    assert [one.state.last.fee for one in cluster.members] == [3, 3, 3]


@pytest.mark.slow
@pytest.mark.parametrize("library", ["dataclass", "model"])
def test_an_attribute_is_reset_in_every_place(library):
    cluster = Members(release(library, 0), release(library, 1))
    for place in range(len(PLACES)):
        cluster.call(type(cluster.first.state).add, place, 7)
    cluster.members[0] = cluster.first.restarted(type(cluster.members[1].state))
    cluster.apply(cluster.first.fsm.activation())
    assert_equal_copies(cluster.members)


def orders(kind, make):
    class Orders(StateMachine):
        items: dict[str, list[kind]]

        @command
        def add(self) -> None:
            self.items.setdefault("a", []).append(make())

    return Orders


def activated(old, new, make, count=1, format_number=2):
    """Return the cluster and the objects of a copy whose old command made them."""
    cluster = Members(orders(old, list), format_number=format_number)
    cluster.members = [cluster.replayed(orders(new, make))]
    for _ in range(count):
        cluster.call(type(cluster.first.state).add)
    cluster.apply(cluster.first.fsm.activation())
    return cluster, cluster.first.state.items["a"]


@dataclass(frozen=True)
class Plan:
    price: int


@dataclass(frozen=True)
class TaxedPlan:
    price: int
    tax: int = 0
    notes: list[str] = field(default_factory=list)

    @cached_property
    def total(self):
        return self.price + self.tax


def test_a_constant_of_the_program_stays_as_it_is_and_a_cached_property_is_computed_again():
    constant = TaxedPlan(10, 2)
    assert constant.total == 12
    cluster, (first, second) = activated(Plan, TaxedPlan, lambda: constant, 2)
    assert first is second
    assert (first.tax, first.total, constant.tax) == (0, 10, 2)
    cluster.call(type(cluster.first.state).add)
    assert cluster.first.state.items["a"][-1].tax == 2


def test_objects_that_shared_an_empty_list_get_one_each():
    notes = []
    _, (first, second) = activated(Plan, TaxedPlan, lambda: TaxedPlan(1, 0, notes), 2)
    assert first.notes == second.notes == []
    assert first.notes is not second.notes


def test_an_object_with_the_defaults_is_not_copied():
    made = TaxedPlan(1)
    _, (kept,) = activated(Plan, TaxedPlan, lambda: made)
    assert kept is made


def test_a_private_attribute_of_a_model_is_reset():
    class Seen(BaseModel):
        _count: int = 0

    def make():
        one = Seen()
        one._count = 5
        return one

    _, (one,) = activated(create_model("Seen"), Seen, make)
    assert one._count == 0


@pytest.mark.parametrize("library", some_quick(["dataclass", "attrs", "struct", "model"], every=3))
def test_the_switch_from_format_1_resets_only_what_is_new(library):
    old, new = ITEM_CLASSES[library](fee=0), ITEM_CLASSES[library](fee=0, tax=0)
    cluster, (one,) = activated(old, new, lambda: new(name="a", fee=1, tax=2), format_number=1)
    assert cluster.first.fsm.rules.is_checked
    assert_same(one, new(name="a", fee=1))


def test_the_switch_from_format_1_resets_a_new_field():
    class Counting(orders(Plan, list)):
        count: int

    cluster = Members(orders(Plan, list), Counting, format_number=1)
    del cluster.members[0]
    cluster.first.state.count = 3
    cluster.apply(cluster.first.fsm.activation())
    assert cluster.first.state.count == 0


def test_the_state_is_not_read_if_no_attribute_is_new(monkeypatch):
    monkeypatch.delattr(new_parts, "with_defaults")

    class More(orders(Plan, lambda: Plan(1))):
        count: int

    cluster = Members(orders(Plan, list))
    cluster.members = [cluster.replayed(More)]
    cluster.call(More.add)
    cluster.apply(cluster.first.fsm.activation())
    assert "count" in cluster.first.fsm.rules.of[""].fields


@pytest.mark.slow
def test_copies_agree_and_answer_alike_while_an_old_command_fills_a_new_attribute():
    def program(kind, make):
        class Plans(StateMachine):
            last: kind | None = None

            @command
            def add(self) -> kind:
                self.last = make()
                return self.last

        return Plans

    old = program(Plan, lambda: Plan(1))
    cluster = Members(old, program(TaxedPlan, lambda: TaxedPlan(1, 2)))
    assert cluster.call(old.add) == Plan(1)  # `Members` also compares the bytes of the answers
    assert len({one.fsm.history.head() for one in cluster.members}) == 1
