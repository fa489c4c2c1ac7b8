"""A copy equals its original in all that a snapshot keeps, and shares nothing that can change."""

import random

import pytest
from pydantic import BaseModel

from harness.state.portraits import assert_same, objects_in
from harness.state.value_classes import HOOKS, Link, Store
from harness.state.value_samples import MAKERS, made_from
from rafthttp import StateMachine
from rafthttp.state.views.copies import copy_of

TABLE = Store._define().table


def check(value):
    HOOKS.clear()
    made = copy_of(value, TABLE, {})
    assert not HOOKS  # no constructor or validator has run
    assert_same(made, value)
    assert set(map(id, objects_in(made))).isdisjoint(map(id, objects_in(value)))


def test_each_type_is_copied():
    for name in MAKERS:
        check(made_from([(name, 1)]))


@pytest.mark.parametrize("count", [30, pytest.param(1000, marks=pytest.mark.wide)])
def test_nested_and_shared_values_are_copied(count):
    chooser = random.Random(count)
    for _ in range(count):
        names = chooser.choices(list(MAKERS), k=5)
        check(made_from([(name, chooser.randrange(1 << 16)) for name in names]))


def test_a_model_has_its_own_set_of_given_fields():
    class Order(BaseModel):
        note: str = ""

    class Shop(StateMachine):
        orders: list[Order]

    order = Order()
    copy_of(order, Shop._define().table, {}).note = "paid"
    assert not order.model_fields_set


def test_a_chain_may_be_longer_than_the_stack_is_deep():
    last = None
    for _ in range(5000):
        last = Link(last)
    made, length = copy_of(last, TABLE, {}), 0
    while made is not None:
        assert made is not last
        made, last, length = made.body, last.body, length + 1
    assert length == 5000
