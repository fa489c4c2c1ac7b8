"""Attributes are renamed, removed and retyped in every kind of class that the state may hold."""

import dataclasses
from decimal import Decimal
from functools import partial
from typing import Annotated, NamedTuple, NotRequired, TypedDict

import attrs
import msgspec
import pydantic
import pytest
from fastapi import FastAPI

from harness.state.converted_shops import shop_of
from harness.state.typed_members import Members
from rafthttp import Removed, Renamed, StateMachine, Was, command, migration
from rafthttp.raft.errors import ReplicaFailedError, VersionError
from rafthttp.state.builtin.versions import AGES_SINCE

FIRST = {"name": str, "price": int, "fax": str}
MARKED = {
    "customer": Annotated[str, Renamed("name")],
    "price": Annotated[Decimal, Was(int)],
    "fax": Annotated[str, Removed(dropped=True)],
}
CLEAN = {"customer": str, "price": Decimal}


def declare(annotations, *bases, **keywords):
    namespace = {"__annotations__": dict(annotations), "__module__": __name__}
    if "fax" in annotations:
        namespace["fax"] = ""
    return type(bases[0] if bases else object)("Order", bases, namespace, **keywords)


def decorated(decorator):
    return lambda annotations: decorator(declare(annotations))


def named_tuple(annotations):
    kind = NamedTuple("Order", list(annotations.items()))
    if "fax" in annotations:
        kind.__new__.__defaults__ = ("",)
        kind._field_defaults = {"fax": ""}
    return kind


def typed_dictionary(annotations):
    optional = {name: NotRequired[kind] for name, kind in annotations.items() if name == "fax"}
    return TypedDict("Order", annotations | optional)


KINDS = {
    "dataclass": decorated(dataclasses.dataclass),
    "slots": decorated(partial(dataclasses.dataclass, slots=True, frozen=True)),
    "attrs": decorated(attrs.define),
    "struct": lambda annotations: declare(annotations, msgspec.Struct),
    "model": lambda annotations: declare(annotations, pydantic.BaseModel),
    "frozen model": lambda annotations: declare(annotations, pydantic.BaseModel, frozen=True),
    "extra model": lambda annotations: declare(annotations, pydantic.BaseModel, extra="allow"),
    "pydantic dataclass": decorated(pydantic.dataclasses.dataclass),
    "named tuple": named_tuple,
    "typed dictionary": typed_dictionary,
}


def part(order, name, missing=None):
    return order.get(name, missing) if isinstance(order, dict) else getattr(order, name, missing)


def releases(make):
    first_order, marked_order, clean_order = map(make, (FIRST, MARKED, CLEAN))

    class First(StateMachine):
        Order = first_order
        orders: list[first_order]
        last: dict[str, tuple[int, first_order | None]]

        @command
        def add(self, order: first_order) -> None:
            self.orders.append(order)
            self.last["order"] = (1, order)

        @command
        def newest(self) -> first_order:
            return self.orders[-1]

        @command
        def build(self, name: str, fax: str) -> None:
            self.orders.append(first_order(name=name, price=7, fax=fax))

    class Marked(StateMachine):
        version = 2
        Order = marked_order
        orders: list[marked_order]
        last: dict[str, tuple[int, marked_order | None]]

        @command
        def add(self, order: marked_order) -> None:
            self.orders.append(order)
            self.last["order"] = (1, order)

        @command
        def newest(self) -> marked_order:
            return self.orders[-1]

        @command
        def build(self, name: str, fax: str) -> None:
            self.orders.append(marked_order(customer=name, price=Decimal(7), fax=fax))

        @migration(version=2)
        def convert(self) -> None:
            self.orders = [
                marked_order(
                    customer=part(order, "customer") + part(order, "fax", ""),
                    price=Decimal(part(order, "price")),
                    fax=part(order, "fax", ""),
                )
                for order in self.orders
            ]
            self.last["order"] = (1, self.orders[0])

    class Clean(StateMachine, migrated=2):
        version = 3
        oldest = 2
        Order = clean_order
        orders: list[clean_order]
        last: dict[str, tuple[int, clean_order | None]]

        @command
        def add(self, order: clean_order) -> None:
            self.orders.append(order)
            self.last["order"] = (1, order)

        @command
        def newest(self) -> clean_order:
            return self.orders[-1]

        @command
        def build(self, name: str, fax: str) -> None:
            self.orders.append(clean_order(customer=name, price=Decimal(7)))

    return First, Marked, Clean


@pytest.fixture(params=KINDS)
def machines(request):
    return releases(KINDS[request.param])


@pytest.mark.wide
@pytest.mark.parametrize("count", [1, 40], ids=["rows", "columns"])
def test_three_releases_keep_every_value(machines, count):
    first, marked, clean = machines
    members = Members(first, first)
    for _ in range(count):
        members.call(first.add, first.Order(name="ann", price=3, fax="5"))
    old = members.first
    members.call(first.build, "bob", "6")
    members.call(first.add, first.Order(name="eve", price=4, fax=""))
    new = old.restarted(marked)
    assert old.fsm.history.checksum == new.fsm.history.checksum
    assert vars(new.restarted(first).state) == vars(old.state)

    members.deploy(marked)
    members.activate()
    members.members[1] = members.first.restarted(clean)

    values = [("ann5", 3)] * count + [("bob6", 7), ("eve", 4)]
    expected = [clean.Order(customer=name, price=Decimal(price)) for name, price in values]
    shop = members.members[1].state
    assert shop.orders == expected
    assert {type(part(order, "price")) for order in shop.orders} == {Decimal}
    assert shop.last["order"][1] == shop.orders[0]
    assert {part(order, "fax", "") for order in members.first.state.orders} == {""}

    order = clean.Order(customer="joe", price=Decimal("1.5"))
    members.call_on(members.members[1], clean.add, order)
    assert members.call_on(members.members[1], clean.newest) == order
    assert part(members.first.state.orders[-1], "customer") == "joe"
    assert members.first.fsm.history.checksum == members.members[1].fsm.history.checksum


@pytest.mark.slow
def test_a_write_to_a_removed_attribute_raises(machines):
    first, marked, _ = machines
    members = Members(first, first)
    members.call(first.add, first.Order(name="ann", price=3, fax="5"))
    members.deploy(marked)
    members.activate()

    with pytest.raises(VersionError, match=r"removed Order\.fax"):
        members.call(marked.add, marked.Order(customer="bob", price=Decimal(1), fax="6"))
    with pytest.raises(AttributeError, match=r"removed Order\.fax"):
        members.call(marked.build, "bob", "6")
    members.call(marked.add, marked.Order(customer="eve", price=Decimal(1)))
    assert [part(order, "fax", "") for order in members.first.state.orders] == ["", "", ""]


def test_a_trial_finds_an_object_that_the_migration_has_left_out(machines):
    first, marked, _ = machines

    class Forgetful(marked):
        @migration(version=2)
        def convert(self) -> None:
            self.orders.clear()

    members = Members(first)
    members.call(first.add, first.Order(name="ann", price=3, fax="5"))
    members.deploy(Forgetful)

    (fault,) = members.try_activation().faults
    assert fault.startswith("Order.price still has the type int in 1 object")


def test_the_marks_change_neither_validation_nor_the_api_description():
    plain = declare({"customer": str, "price": Decimal, "fax": str}, pydantic.BaseModel)
    marked = declare(MARKED, pydantic.BaseModel)

    def describe(model):
        app = FastAPI()

        @app.post("/orders")
        def place(order: model) -> model: ...

        return app.openapi()

    assert describe(marked) == describe(plain)
    given = {"customer": "ann", "price": "1.5", "fax": "5"}
    assert marked(**given).model_dump() == plain(**given).model_dump()
    with pytest.raises(pydantic.ValidationError, match="customer"):
        marked(name="ann", price=1)


def test_the_trial_refuses_a_removal_that_makes_keys_equal():
    def shop(annotations):
        key = KINDS["slots"](annotations)
        return type("Shop", (StateMachine,), {"__annotations__": {"stock": dict[key, int]}}), key

    first, key = shop({"name": str, "fax": str})
    marked, _ = shop({"name": str, "fax": Annotated[str, Removed(dropped=True)]})
    members = Members(first)
    members.first.state.stock.update({key("ann", "1"): 5, key("ann", "2"): 7})
    members.deploy(marked)

    (fault,) = members.try_activation().faults
    assert "1 of its items would be lost" in fault


@pytest.mark.parametrize(
    ("other", "is_refused"),
    [
        (TypedDict("Product", {"name": str}), True),
        (dict[str, str], True),
        (TypedDict("Product", {"name": str, "price": int}), False),
    ],
    ids=["the same keys", "any keys", "a further key"],
)
def test_a_key_is_renamed_only_if_its_dictionary_can_be_told_from_others(other, is_refused):
    def shop(annotations):
        items = list[TypedDict("User", annotations) | other]
        return type("Shop", (StateMachine,), {"__annotations__": {"items": items}})

    member = Members(shop({"name": str})).first
    marked = shop({"login": Annotated[str, Renamed("name")]})
    member.state.items.append({"name": "pen", "price": 1} if not is_refused else {"name": "pen"})

    if is_refused:
        with pytest.raises(ReplicaFailedError, match="User is in a union"):
            member.restarted(marked)
    else:
        assert member.restarted(marked).state.items == [{"name": "pen", "price": 1}]


def test_a_write_to_a_removed_attribute_of_a_key_keeps_the_item_that_was_there():
    key = KINDS["slots"]({"name": str, "fax": Annotated[str, Removed(dropped=True)]})

    class Shop(StateMachine):
        stock: dict[key, int]

        @command
        def put(self, fax: str, count: int) -> None:
            self.stock[key("ann", fax)] = count

    members = Members(Shop)
    members.call(Shop.put, "", 1)
    with pytest.raises(AttributeError, match="removed"):
        members.call(Shop.put, "555", 2)

    assert members.first.state.stock == {key("ann"): 1}


def test_a_value_that_a_migration_of_0_12_may_have_moved_is_refused_with_advice():
    order = KINDS["dataclass"]({"fax": Annotated[str, Removed]})
    marked = shop_of(order, 2)
    members = Members(shop_of(KINDS["dataclass"]({"fax": str})), library_version=AGES_SINCE - 1)
    members.deploy(marked)
    members.first.fsm.rules.of[""].fit.describe().maybe_moved["Order"] = ["fax"]
    members.activate_as_earlier()

    with pytest.raises(VersionError, match=r"removed Order\.fax.*write Removed\(dropped=True\)"):
        members.call(marked.store, order(fax="5"))
