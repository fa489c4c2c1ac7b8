"""In a log of raft-http 0.12, a release with a pending `Was` builds the earlier objects."""

import dataclasses
from datetime import datetime
from decimal import Decimal
from enum import Enum
from typing import Annotated, NamedTuple

import attrs
import msgspec
import pydantic
import pytest

from harness.state.typed_members import Members
from rafthttp import StateMachine, Was, command
from rafthttp.raft.errors import ReplicaFailedError
from rafthttp.state.builtin.versions import AGES_SINCE


def members_of_0_12(machine):
    return Members(machine, library_version=AGES_SINCE - 1)


def declare(annotation, *bases, **namespace):
    namespace |= {"__annotations__": {"price": annotation}, "__module__": __name__}
    return type(bases[0] if bases else object)("Order", bases, namespace)


def named_tuple(annotation, price):
    class Order(NamedTuple):
        price: annotation = None

    Order.__new__.__defaults__ = (price,)
    Order._field_defaults = {"price": price}
    return Order


def stripping_model(annotation, **default):
    config = pydantic.ConfigDict(str_strip_whitespace=True)
    return declare(annotation, pydantic.BaseModel, model_config=config, **default)


def nested_model(annotation, **default):
    inner = stripping_model(annotation, **default)

    class Cart(pydantic.BaseModel):
        orders: list[inner]

        def __init__(self, **values):
            super().__init__(orders=[values])

    return Cart


def pydantic_dataclass(annotation, **default):
    return pydantic.dataclasses.dataclass(declare(annotation, **default))


VALIDATED = [stripping_model, nested_model, pydantic_dataclass]
PLAIN = {
    "dataclass": lambda annotation, price: dataclasses.dataclass(declare(annotation, price=price)),
    "attrs": lambda annotation, price: attrs.define(declare(annotation, price=price)),
    "named tuple": named_tuple,
}


def shop_with(order_class):
    class Shop(StateMachine):
        orders: list[order_class]
        seen: list[str]

        @command
        def add(self, values: dict[str, int | str]) -> None:
            self.orders += [order_class(**values) for _ in range(100)]
            self.seen.append(repr(self.orders[-1]))

    return Shop


def check_both_store_the_same(first, marked, values):
    members = members_of_0_12(shop_with(first))
    (old,) = members.members
    new = old.restarted(shop_with(marked))
    members.members.append(new)

    members.call(type(old.state).add, values)

    assert len(old.state.orders) == 100
    assert repr(vars(new.state)) == repr(vars(old.state))
    assert new.fsm.history.checksum == old.fsm.history.checksum


@pytest.mark.parametrize("make", VALIDATED)
@pytest.mark.parametrize(
    ("earlier", "present", "price"),
    [
        (int, str, 10115),
        (str, int, " 007 "),
        (str, datetime, "2026-01-02 10:00"),
        (int, Decimal, 3),
    ],
)
def test_pydantic_validates_the_earlier_type(make, earlier, present, price):
    marked = make(Annotated[present, Was(earlier)])

    check_both_store_the_same(make(earlier), marked, {"price": price})


def test_outside_of_commands_pydantic_validates_the_new_type():
    marked = stripping_model(Annotated[Decimal, Was(int)])
    check_both_store_the_same(stripping_model(int), marked, {"price": 3})

    class Cart(pydantic.BaseModel):
        order: marked

    assert repr(marked(price=3).price) == "Decimal('3')"
    assert Cart.model_validate_json('{"order": {"price": "1.5"}}').order.price == Decimal("1.5")


@pytest.mark.parametrize("make", [*VALIDATED, *PLAIN.values()])
@pytest.mark.parametrize(("earlier", "mark"), [(5, Was(int)), (500, Was(int, default=500))])
def test_an_object_gets_the_earlier_default(make, earlier, mark):
    marked = make(Annotated[Decimal, mark], price=Decimal(5))

    check_both_store_the_same(make(int, price=earlier), marked, {})
    assert "Decimal('5')" in repr(marked())


def test_a_struct_must_do_without_its_default():
    member = members_of_0_12(shop_with(declare(int, msgspec.Struct, price=5))).first
    annotation = Annotated[Decimal, Was(int)]

    with pytest.raises(ReplicaFailedError, match="give it no default in this release"):
        member.restarted(shop_with(declare(annotation, msgspec.Struct, price=Decimal(5))))
    assert member.restarted(shop_with(declare(annotation, msgspec.Struct))).fsm.rules.needs_trial


@pytest.mark.slow
def test_a_model_may_store_the_values_of_its_new_enum():
    state = Enum("State", {"NEW": "new"})
    config = pydantic.ConfigDict(use_enum_values=True)

    def shop(annotation):
        order_class = declare(annotation, pydantic.BaseModel, model_config=config)

        class Shop(StateMachine):
            @command
            def add(self, order: order_class) -> str:
                return order.price

        return Shop, order_class

    members = Members(shop(str)[0])
    marked, order_class = shop(Annotated[state, Was(str)])
    members.deploy(type("Shop", (marked,), {"version": 2}))
    members.activate()

    assert members.call(marked.add, order_class(price="new")) == "new"


@pytest.mark.slow
def test_limits_of_a_retyped_attribute_must_be_named_for_the_earlier_type():
    earlier = Annotated[int, pydantic.AfterValidator(abs)]
    unclear = stripping_model(Annotated[Decimal, pydantic.AfterValidator(abs), Was(int)])
    marked = stripping_model(Annotated[Decimal, pydantic.Field(max_digits=9), Was(earlier)])

    with pytest.raises(ReplicaFailedError, match="has limits or validators"):
        members_of_0_12(shop_with(stripping_model(earlier))).first.restarted(shop_with(unclear))
    check_both_store_the_same(stripping_model(earlier), marked, {"price": -5})


def test_a_program_without_the_active_rules_needs_no_switch_and_no_earlier_default():
    member = members_of_0_12(shop_with(declare(int, msgspec.Struct, price=5))).first
    annotation = Annotated[Decimal, Was(int)]
    plain = PLAIN["dataclass"](annotation, Decimal(5))
    constructor = plain.__init__

    for order_class in (declare(annotation, msgspec.Struct, price=Decimal(5)), plain):

        class Shop(shop_with(order_class)):
            version = oldest = 2

        rules = member.restarted(Shop).fsm.rules
        assert rules.refusal is None
        assert rules.needs_trial
        assert "only has the rules from version 2 on" in rules.refusal_of("add")
    assert plain.__init__ is constructor
