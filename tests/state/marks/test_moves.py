"""A mark declares whether a removed part has moved. Otherwise the names in migrations decide."""

from dataclasses import asdict
from functools import cache, partial
from typing import Annotated

import pytest

from harness.state.converted_shops import ORDER_MAKERS, shop_of
from harness.state.typed_members import Members
from rafthttp import Removed, migration
from rafthttp.state.replica.stored_log import list_warnings

make_order = ORDER_MAKERS["dataclass"]


def read_name(order):
    return order.name


def read_all(order):
    return asdict(order)


@pytest.mark.parametrize(
    ("mark", "helper", "is_moved", "line"),
    [
        (Removed, read_name, True, "moved, because the migration move() names it"),
        (Removed, partial(cache(read_name)), True, "moved, because"),
        (Removed, id, False, "dropped, because no migration names it"),
        (Removed, read_all, False, "dropped, but the migration move() may read it"),
        (Removed(into="first"), read_all, True, None),
        (Removed(into="Guest.first"), id, True, None),
        (Removed(dropped=True), read_name, False, None),
    ],
)
def test_the_decision_is_explained_and_recorded(mark, helper, is_moved, line):
    class Shop(shop_of(list[make_order(int, first=str, name=Annotated[str, mark])], 2)):
        @migration(version=2)
        def move(self):
            for order in self.value or ():
                helper(order)

    members = Members(shop_of(list[make_order(int, name=str)]))
    members.deploy(Shop)
    warnings = list_warnings(members.first.fsm.rules)
    assert len(warnings) == (1 if line else 0)
    for warning in warnings:
        assert warning.startswith(f"Order.name counts as {line}")
        assert "A bare Removed is deprecated" in warning
    members.activate()
    members.deploy(shop_of(list[make_order(int, first=str)], 3, migrated=2))
    members.activate()
    active = members.first.fsm.rules.of[""].fit.active
    assert ("name" in active.moved.get("Order", ())) == is_moved
    is_maybe_moved = mark is Removed and helper is read_all
    assert active.maybe_moved == ({"Order": ["name"]} if is_maybe_moved else {})
    is_recorded = is_moved or is_maybe_moved
    assert active.added_with == ({"Order": {"name": ["first"]}} if is_recorded else {})
