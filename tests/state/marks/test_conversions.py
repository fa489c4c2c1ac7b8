"""Marks with `convert` convert the state once, and wrong ones are refused before they can harm."""

import random
from collections import defaultdict, deque
from dataclasses import dataclass
from datetime import date, datetime
from decimal import Decimal
from enum import StrEnum
from functools import cached_property
from typing import Annotated, Literal

import pytest

from harness.state.converted_shops import ORDER_MAKERS, Name, Price, shop_of, split, to_euros
from harness.state.typed_members import Member, Members
from rafthttp import Removed, StateMachine, Was, command, migration
from rafthttp.raft.errors import ReplicaFailedError
from rafthttp.state.marks.conversions import Conversions, ShapeError
from rafthttp.state.replica.trial import TrialOrder, try_activation

EUROS = Decimal("12.5")
make_dataclass = ORDER_MAKERS["dataclass"]
First = make_dataclass(int, name=str)
Second = make_dataclass(Price, first=str, last=str, name=Name)


class Color(StrEnum):
    RED = "red"


def deployed(earlier_kind, value, second):
    first = shop_of(earlier_kind)
    members = Members(first)
    members.call(first.store, value)
    members.deploy(second)
    return members


def converted(earlier_kind, value, kind):
    members = deployed(earlier_kind, value, shop_of(kind, 2))
    members.activate()
    return members.first.state.value


@pytest.mark.parametrize("make", ORDER_MAKERS.values(), ids=ORDER_MAKERS)
def test_every_kind_of_class_is_converted(make):
    first = make(int, name=str)
    second = make(Price, first=str, last=str, name=Name)
    old = {"a": [(1, first(price=1250, name="Ann Lee"))]}
    new = {"a": [(1, second(price=EUROS, first="Ann", last="Lee"))]}
    shop = shop_of(dict[str, list[tuple[int, second]]], 2)
    members = deployed(dict[str, list[tuple[int, first]]], old, shop)
    assert members.first.state.value != new
    members.activate()
    assert members.first.state.value == new
    assert members.first.restarted().state.value == new
    assert not members.first.fsm.rules.differ


@pytest.mark.parametrize(
    ("earlier_kind", "old", "kind", "new"),
    [
        (int, 1250, Price, EUROS),
        (int | None, None, Price | None, None),
        (dict[str, int], {"a": 1250}, dict[str, Price], {"a": EUROS}),
        (dict[int, int], {1250: 3}, dict[Price, int], {EUROS: 3}),
        (list[int | str | None], [1250, "a", None], list[Price | str | None], [EUROS, "a", None]),
        (tuple[int, int], (3, 1250), tuple[int, Price], (3, EUROS)),
        (deque[tuple[int, ...]], deque([(1250,)]), deque[tuple[Price, ...]], deque([(EUROS,)])),
        (list[int], [1], Annotated[tuple[int, ...], Was(list[int], convert=tuple)], (1,)),
        (list[str], [], Annotated[dict[str, None], Was(list[str], convert=dict.fromkeys)], {}),
        (int, 2, Annotated[float, Was(int, convert=float)], 2.0),
        (bool, True, Annotated[int, Was(bool, convert=int)], 1),
        (Color, Color.RED, Annotated[str, Was(Color, convert=str)], "red"),
        (str, "red", Annotated[Color, Was(str, convert=Color)], Color.RED),
    ],
)
def test_a_field_and_its_items_are_converted(earlier_kind, old, kind, new):
    members = deployed(earlier_kind, old, shop_of(kind, 2))
    members.activate()
    assert repr(members.first.state.value) == repr(new)


def needs_second_trial(members):
    order = TrialOrder(len(members.log), 0, reverses_sets=True)
    result = try_activation(members.first.fsm, order)
    assert result.faults == []
    return result.has_reversed_sets


@pytest.mark.parametrize("make", ORDER_MAKERS.values(), ids=ORDER_MAKERS)
def test_converters_without_sets_are_tried_only_once(make):
    first = make(int, name=str)
    second = make(Price, first=str, last=str, name=Name)
    old_outer = make_dataclass(first)
    old = [old_outer(price=first(price=1250, name="Ann Lee")), None]
    shop = shop_of(list[make_dataclass(second) | None], 2)
    assert not needs_second_trial(deployed(list[old_outer | None], old, shop))


def test_a_converter_that_iterates_a_set_is_tried_again():
    letters = Annotated[list[str], Was(str, convert=lambda text: sorted(iter(set(text))))]
    assert needs_second_trial(deployed(str, "abc", shop_of(letters, 2)))


def test_a_datetime_is_not_taken_for_a_date():
    day = Annotated[date, Was(datetime, convert=datetime.date)]
    assert converted(datetime, datetime.fromisoformat("2020-01-02T03:00"), day) == date(2020, 1, 2)


@pytest.mark.parametrize("items", [{}, {"a": 1250}])
def test_a_defaultdict_makes_items_of_the_new_type(items):
    totals = converted(defaultdict[str, int], defaultdict(int, items), defaultdict[str, Price])
    assert repr(totals["b"]) == "Decimal('0')"


def test_a_field_of_the_state_is_split():
    class Before(StateMachine):
        name: str

        @command
        def fill(self) -> None:
            self.name = "Ann Lee"

    class After(Before):
        version = 2
        name: Name
        first: str
        last: str

        @command
        def fill(self) -> None:
            self.first, self.last = "Ann", "Lee"

    members = Members(Before)
    members.call(Before.fill)
    members.deploy(After)
    members.activate()
    state = members.first.state
    assert (state.first, state.last, state.name) == ("Ann", "Lee", "")


@pytest.mark.parametrize("seed", range(3))
def test_shared_objects_and_containers_are_converted_once_and_stay_shared(seed):
    chance = random.Random(seed)
    first = make_dataclass(list[int])
    prices = [[number * 100] for number in range(4)]
    old = chance.choices([first(chance.choice(prices)) for _ in range(8)], k=16)
    new = converted(list[first], old, list[make_dataclass(list[Price])])
    assert [order.price[0] * 100 for order in new] == [order.price[0] for order in old]

    def sharing(orders):
        return [(left is right, left.price is right.price) for left in orders for right in orders]

    assert sharing(new) == sharing(old)


@pytest.mark.parametrize("name", ["frozen slots", "attrs", "named tuple"])
def test_a_converted_key_is_found_again(name):
    first = ORDER_MAKERS[name](int)
    second = ORDER_MAKERS[name](Price)
    assert converted(dict[first, int], {first(1250): 3}, dict[second, int])[second(EUROS)] == 3


def test_a_cached_property_is_computed_again():
    @dataclass
    class Order:
        price: Price

        @cached_property
        def doubled(self):
            return self.price * 2

    first = make_dataclass(int)
    members = deployed(first, first(1250), shop_of(Order, 2))
    assert members.first.state.value.doubled == 2500
    members.activate()
    assert members.first.state.value.doubled == 25


def test_a_split_sets_only_the_fields_of_a_model_that_had_a_value():
    first = ORDER_MAKERS["model"](int, name=str)
    second = ORDER_MAKERS["model"](Price, first=str, last=str, name=Name)
    orders = converted(list[first], [first(price=1, name="Ann Lee"), first(price=1)], list[second])
    assert [order.model_fields_set for order in orders] == [{"price", "first", "last"}, {"price"}]


def test_a_patch_that_clears_a_moved_value_clears_the_new_parts():
    first = ORDER_MAKERS["model"](int, name=str)
    second = ORDER_MAKERS["model"](Price, first=str, last=str, name=Name)
    members = deployed(first, first(price=100, name=""), shop_of(second, 2))
    members.activate()
    patch = members.first.state.value.model_dump(exclude_unset=True)
    assert patch == {"price": 1, "first": "", "last": ""}


def test_a_refused_value_of_a_merge_has_advice_that_needs_no_converter():
    @dataclass
    class Person:
        first: str = ""
        last: str = ""

    earlier_person = Person

    @dataclass
    class Person:
        first: Annotated[str, Removed(into="name")] = ""
        last: Annotated[str, Removed(into="name")] = ""
        name: str = ""

    class Shop(shop_of(Person, 2)):
        @migration(version=2)
        def merge(self):
            self.value.name = self.value.first + self.value.last

    fit = deployed(earlier_person, earlier_person(), Shop).first.fsm.rules.of[""].fit
    conversions = Conversions([fit.definition.types], {Person: ["first"]}, None)
    # Only the migration knows how `first` gets into `name`, so a lone value cannot be converted.
    with pytest.raises(ShapeError, match="a merge: then tasks must read both shapes"):
        conversions.to_present("", fit.definition.fields, {"value": Person(first="Ann")})


def test_in_an_activation_of_0_12_the_migration_comes_first_and_its_values_stay():
    class Shop(shop_of(list[Second], 2)):
        @migration(version=2)
        def special_case(self):
            self.value[0].price = Decimal(7)
            self.value[0].last = self.value[0].name

    members = deployed(list[First], [First(1, "Le Carré"), First(1250, "Ann Lee")], Shop)
    members.activate_as_earlier()
    assert members.first.state.value == [Second(7, "", "Le Carré"), Second(EUROS, "Ann", "Lee")]


@pytest.mark.parametrize(
    ("convert", "cause"),
    [
        (lambda cents: cents / 0, "raised ZeroDivisionError"),
        (float, "whose float lacks the new type"),
        (lambda cents: Decimal(cents // 100), "makes keys of a dictionary equal"),
    ],
)
def test_a_faulty_converter_fails_the_trial(convert, cause):
    key = Annotated[Decimal, Was(int, convert=convert)]
    members = deployed(dict[int, str], {1: "a", 2: "b"}, shop_of(dict[key, str], 2))
    (fault,) = members.try_activation().faults
    assert cause in fault


@pytest.mark.parametrize(
    ("kind", "cause"),
    [
        (Annotated[int, Was(int, convert=abs)], "between equal types.*version=.*such as 450"),
        (list[Annotated[int, Was(int, convert=abs)]], "between equal types"),
        (Annotated[int | None, Was(int, convert=abs)], "includes the old"),
        (Annotated[str, Was(Literal["a"], convert=str.upper)], "includes the old"),
        (Annotated[int, Was(float, convert=round)], "from float to int"),
        (Annotated[int, Was(int, convert=abs, version=2)], "needs `version = 2`"),
        (tuple[Price, Annotated[int, Was(int, convert=abs, version=2)]], "different values for"),
        (make_dataclass(int, first=str, name=Name), 'into="last", which Order lacks'),
        (make_dataclass(int, first=str, last=str, name=Name, alias=Name), "both convert into"),
        (
            make_dataclass(int, new=str, old=Annotated[str, Removed(into="new", convert=repr)]),
            "new has the default ''",
        ),
    ],
)
def test_a_wrong_mark_is_refused_without_data(kind, cause):
    with pytest.raises(TypeError, match=cause):
        Member(shop_of(kind))


@pytest.mark.parametrize(
    ("keywords", "cause"),
    [
        ({"convert": split}, "needs into="),
        ({"into": "a", "back": split}, "needs convert="),
        ({"into": "a", "dropped": True}, "either"),
        ({"into": "a", "version": 2}, "needs convert="),
        ({"into": "a", "convert": split, "version": 1}, "2 or more"),
        ({"into": "a", "convert": split, "version": "2"}, "2 or more"),
        ({"into": {"a", "b"}}, "takes a name"),
        ({"into": "a", "convert": "split"}, "takes functions"),
    ],
)
def test_wrong_arguments_of_a_mark_are_refused(keywords, cause):
    with pytest.raises(TypeError, match=cause):
        Removed(**keywords)


def test_a_converter_needs_a_higher_version_and_new_targets():
    with pytest.raises(ReplicaFailedError, match="version = 2"):
        deployed(int, 1, shop_of(Price))
    first = make_dataclass(int, name=str, last=str)
    with pytest.raises(ReplicaFailedError, match="last, which may have values"):
        deployed(first, first(1), shop_of(Second, 2))


def test_a_whole_mark_can_be_deleted_or_replaced_but_not_its_converter():
    members = deployed(int, 1250, shop_of(Price, 2))
    members.activate()
    assert members.first.restarted(shop_of(Decimal, 2)).state.value == EUROS
    with pytest.raises(ReplicaFailedError, match="lacks its convert="):
        members.first.restarted(shop_of(Annotated[Decimal, Was(int)], 2))
    with pytest.raises(ReplicaFailedError, match="another type"):
        Members(shop_of(int)).deploy(shop_of(Decimal, 2))

    class Third(shop_of(Annotated[str, Was(Decimal)], 3)):
        @migration(version=3)
        def to_text(self):
            self.value = str(self.value)

    members.deploy(Third)
    members.activate()
    assert members.first.state.value == "12.5"


def test_data_that_skip_a_release_get_its_converter_before_a_later_migration():
    price = Annotated[Decimal, Was(int, convert=to_euros, version=2)]

    class Third(shop_of(price, 3)):
        @migration(version=3)
        def add_a_euro(self):
            self.value += 1

    skipping = deployed(int, 1250, Third)
    skipping.activate()
    taking_each = deployed(int, 1250, shop_of(price, 2))
    taking_each.activate()
    taking_each.deploy(Third)
    taking_each.activate()

    assert skipping.first.state.value == taking_each.first.state.value == Decimal("13.5")
