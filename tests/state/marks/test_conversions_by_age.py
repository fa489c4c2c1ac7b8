"""A converter gets every value from before its version, exactly once, and no other."""

from collections import defaultdict
from dataclasses import make_dataclass, replace
from datetime import UTC, datetime
from decimal import Decimal
from enum import IntEnum
from typing import Annotated, Literal

import pydantic
import pytest

from harness.state.converted_shops import ORDER_MAKERS, shop_of, to_euros
from harness.state.typed_members import Members
from rafthttp import Removed, StateMachine, Was, command, migration

pytestmark = pytest.mark.slow


def was(kind, earlier, convert, **keywords):
    return Annotated[kind, Was(earlier, convert=convert, version=2, **keywords)]


def to_seconds(minutes):
    return minutes * 60


def release(earlier_kind, value, second):
    """Return the state after a release, as a restart finds it."""
    first = shop_of(earlier_kind)
    members = Members(first)
    members.first.state.value = value  # as a command would store it, without a check of its type
    members.deploy(second)
    members.activate()
    assert not members.first.fsm.rules.differ
    return members.first.restarted().state


UPGRADED = {"silver": "gold", "gold": "platinum", "club": "platinum"}
OldPlan = Literal["silver", "gold", "club"]
Plan = was(Literal["gold", "platinum"], OldPlan, UPGRADED.__getitem__)
Seconds = was(int, int, to_seconds)
Price = was(Decimal, int, to_euros)
OldLevel = IntEnum("Level", {"LOW": 1, "HIGH": 2})
Level = IntEnum("Level", {"LOW": 1, "HIGH": 2, "TOP": 3})
NOON = datetime.fromisoformat("2020-01-02T12:00")
OldTimer = make_dataclass("Timer", [("time", int)], frozen=True)
Timer = make_dataclass("Timer", [("time", Seconds)], frozen=True)

RECIPES = {
    "type": (int, 450, Price, Decimal("4.5")),
    "unit": (int, 2, Seconds, 120),
    "enum": (OldLevel, OldLevel.HIGH, was(Level, OldLevel, lambda old: Level(old + 1)), Level.TOP),
    "time zone": (
        datetime,
        NOON,
        was(datetime, datetime, lambda time: time.replace(tzinfo=UTC)),
        NOON.replace(tzinfo=UTC),
    ),
    "literal": (OldPlan, "gold", Plan, "platinum"),
    "whole euros": (Decimal, 5, was(int, Decimal, lambda euros: int(euros * 100)), 500),
}


@pytest.mark.parametrize(("earlier", "old", "kind", "new"), RECIPES.values(), ids=RECIPES)
def test_one_recipe_serves_each_kind_of_change(earlier, old, kind, new):
    assert repr(release(earlier, old, shop_of(kind, 2)).value) == repr(new)


@pytest.mark.parametrize(
    ("earlier", "old", "kind", "new"),
    [
        (list[OldPlan], ["silver", "gold", "club"], list[Plan], ["gold", "platinum", "platinum"]),
        (
            dict[OldPlan, OldPlan | None],
            {"gold": "gold", "silver": None},
            dict[Plan, Plan | None],
            {"platinum": "platinum", "gold": None},
        ),
        (list[int | str], [2, "2"], list[Seconds | str], [120, "2"]),
        (list[float | int], [2.0, 2], list[was(float, float, to_seconds) | int], [120.0, 2]),
        (list[int | None], [None], list[was(str | None, int | None, str)], [None]),
        (list[int | None], [None], list[was(str, int | None, str)], ["None"]),
        (list[int], [], was(list[int], list[int], lambda items: [0, *items]), [0]),
        (defaultdict[str, int], defaultdict(int, a=2), defaultdict[str, Seconds], {"a": 120}),
    ],
    ids=["list", "keys", "union", "int or float", "None in both", "None", "empty", "defaultdict"],
)
def test_only_the_marked_items_are_converted(earlier, old, kind, new):
    assert release(earlier, old, shop_of(kind, 2)).value == new


@pytest.mark.parametrize("make", ORDER_MAKERS.values(), ids=ORDER_MAKERS)
def test_an_object_in_several_places_is_converted_once(make):
    old = make(int)
    new = make(Seconds)
    shared = [old(price=2)] * 2

    second = shop_of(tuple[list[new], list[new] | None, new], 2)
    state = release(tuple[list[old], list[old] | None, old], (shared, shared, shared[0]), second)

    assert state.value == ([new(price=120)] * 2, [new(price=120)] * 2, new(price=120))


def test_a_model_that_holds_only_the_values_of_an_enum_is_converted():
    def model(kind):
        config = {"use_enum_values": True}
        return pydantic.create_model("Ticket", __config__=config, level=(kind, ...))

    old = model(OldLevel)
    new = model(was(Level, OldLevel, lambda level: Level(level + 1)))

    assert release(old, old(level=OldLevel.HIGH), shop_of(new, 2)).value.level == 3


def test_an_object_that_a_converter_builds_is_new():
    built = was(Timer, int, lambda minutes: Timer(minutes * 60))

    state = release(tuple[int, OldTimer], (2, OldTimer(3)), shop_of(tuple[built, Timer], 2))

    assert state.value == (Timer(120), Timer(180))


def test_an_object_in_the_default_of_a_new_attribute_or_field_is_new():
    old = make_dataclass("Job", [("run", OldTimer)])
    new = make_dataclass(
        "Job",
        [("run", Timer), ("rest", Timer, Timer(60)), ("retries", tuple[Timer, ...], (Timer(30),))],
    )

    class Shop(shop_of(list[new], 2)):
        idle: Timer = Timer(90)
        limit: Seconds = 600

    state = release(list[old], [old(OldTimer(2)), old(OldTimer(3))], Shop)

    assert state.value == [new(Timer(120), Timer(60)), new(Timer(180), Timer(60))]
    assert (state.idle, state.limit) == (Timer(90), 600)


def test_an_object_that_moves_into_a_new_field_is_still_old():
    old = make_dataclass("Order", [("price", int)])
    new = make_dataclass("Order", [("price", Price)])

    class First(StateMachine):
        last: old | None = None

        @command
        def fill(self) -> None:
            self.last = old(450)

    class Second(StateMachine):
        version = 2
        last: Annotated[
            new | None, Removed(into="orders", convert=lambda one: [one] if one else [])
        ]
        orders: list[new]

    members = Members(First)
    members.call(First.fill)
    members.deploy(Second)
    members.activate()

    assert members.first.state.orders == [new(Decimal("4.5"))]


def test_a_migration_sees_new_values_and_what_it_writes_stays():
    class Shop(shop_of(list[Price], 2)):
        total: Price = Decimal(0)

        @migration(version=2)
        def fill_total(self):
            self.total += sum(self.value)
            self.value.append(Decimal(7))

    state = release(list[int], [450, 900], Shop)

    assert (state.total, state.value) == (Decimal("13.5"), [Decimal("4.5"), 9, 7])


def test_an_object_that_a_migration_rebuilds_is_converted_once():
    class Shop(shop_of(Timer, 2)):
        @migration(version=2)
        def rebuild(self):
            self.value = replace(self.value)

    assert release(OldTimer, OldTimer(2), Shop).value == Timer(120)


def test_a_new_field_with_the_earlier_default_in_its_mark_begins_with_the_present_one():
    class Shop(shop_of(Seconds, 2)):
        limit: was(int, int, to_seconds, default=10) = 600

    assert release(int, 2, Shop).limit == 600


def test_a_mark_that_stays_does_nothing_in_a_later_release():
    members = Members(shop_of(int))
    members.first.state.value = 2
    for number in (2, 3):
        members.deploy(shop_of(Seconds, number))
        members.activate()

    assert members.first.state.value == 120


def test_a_value_that_has_only_the_new_type_fails_the_trial():
    members = Members(shop_of(int))
    members.first.state.value = Decimal("4.5")
    members.deploy(shop_of(Price, 2))

    (fault,) = members.try_activation().faults

    assert "has the new type already. Name both types in Was" in fault


def test_a_table_that_lacks_a_value_of_both_types_fails_the_trial():
    old = Literal["open", "closed"]
    members = Members(shop_of(old))
    members.first.state.value = "open"
    members.deploy(
        shop_of(was(Literal["open", "solved"], old, {"closed": "solved"}.__getitem__), 2)
    )

    (fault,) = members.try_activation().faults

    assert "raised KeyError" in fault
