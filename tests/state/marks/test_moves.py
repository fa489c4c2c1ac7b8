"""A mark declares whether a removed part has moved. Otherwise the names in migrations decide."""

from dataclasses import asdict
from functools import cache, partial
from typing import Annotated

import pytest

from harness.state.converted_shops import ORDER_MAKERS, shop_of
from harness.state.typed_members import Members
from rafthttp import Removed, migration
from rafthttp.state.marks.moves import explain_removals

make_order = ORDER_MAKERS["dataclass"]


def read_name(order):
    return order.name


def read_all(order):
    return asdict(order)


@pytest.mark.parametrize(
    ("mark", "helper", "is_moved", "line", "is_warning"),
    [
        (Removed, read_name, True, "moved, because the migration move() names it", False),
        (Removed, partial(cache(read_name)), True, "moved, because", False),
        (Removed, id, False, "dropped, because no migration names it", False),
        (Removed, read_all, False, "dropped, but the migration move() may read it", True),
        (Removed(into="first"), read_all, True, None, False),
        (Removed(into="Guest.first"), id, True, None, False),
        (Removed(dropped=True), read_name, False, None, False),
    ],
)
def test_the_decision_is_explained_and_recorded(mark, helper, is_moved, line, is_warning):
    class Shop(shop_of(list[make_order(int, first=str, name=Annotated[str, mark])], 2)):
        @migration(version=2)
        def move(self):
            for order in self.value or ():
                helper(order)

    members = Members(shop_of(list[make_order(int, name=str)]))
    members.deploy(Shop)
    lines = explain_removals(members.first.fsm.rules.of[""].fit)
    found = [(text.startswith(f"Order.name counts as {line}"), warns) for text, warns in lines]
    assert found == ([(True, is_warning)] if line else [])
    members.activate()
    members.deploy(shop_of(list[make_order(int, first=str)], 3, migrated=2))
    members.activate()
    active = members.first.fsm.rules.of[""].fit.active
    assert ("name" in active.moved.get("Order", ())) == is_moved
    assert active.added_with == ({"Order": {"name": ["first"]}} if is_moved else {})
