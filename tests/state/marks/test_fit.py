"""A release with marks fits the state before it, and a later one deletes the marks."""

from dataclasses import dataclass
from decimal import Decimal
from typing import Annotated, TypedDict

import pytest

from harness.state.marked_shops import (
    CleanOrder,
    CleanShop,
    FirstOrder,
    FirstShop,
    MarkedOrder,
    MarkedShop,
)
from harness.state.typed_members import Members
from rafthttp import Removed, Renamed, StateMachine, Was, command, migration
from rafthttp.raft.errors import PausedError, ReplicaFailedError, VersionError
from rafthttp.state.builtin.versions import AGES_SINCE


def first_release(library_version=0):
    members = Members(FirstShop, FirstShop, library_version=library_version)
    members.call(FirstShop.add, "ann", 3, "555")
    members.call(FirstShop.add_coupon, "may")
    return members


def second_release(library_version=0):
    members = first_release(library_version)
    members.deploy(MarkedShop)
    members.activate()
    return members


def test_both_releases_apply_the_same_log_of_0_12_until_the_activation():
    members = first_release(AGES_SINCE - 1)
    old = members.first
    new = members.members[1] = old.restarted(MarkedShop)

    members.call_on(old, FirstShop.add, "bob", 4, "1")
    members.call_on(old, FirstShop.add_coupon, "june")
    members.call_on(old, FirstShop.add, name="eve", price=5)

    assert old.fsm.history.checksum == new.fsm.history.checksum
    assert old.state.items[1] == FirstOrder("bob", 4, "1")
    assert new.state.orders[2] == MarkedOrder("eve", 5)
    assert vars(new.restarted(FirstShop).state) == vars(old.state)


@pytest.mark.wide
def test_the_activation_migrates_and_drops_on_every_copy():
    members = second_release(AGES_SINCE - 1)  # only such a log lets the later class replay it

    for member in (*members.members, members.first.restarted(), members.replayed()):
        shop = member.state
        assert shop.orders == {0: MarkedOrder("ann", Decimal(3))}
        assert (type(shop.total), type(shop.orders[0].price)) == (Decimal, Decimal)
        assert (shop.coupons, shop.by_customer) == ([], {"ann": [0]})
        assert member.fsm.history.checksum == members.first.fsm.history.checksum


@pytest.mark.slow
def test_the_release_without_marks_runs_beside_the_one_with_them():
    members = second_release()
    marked = members.first
    clean = members.members[1] = marked.restarted(CleanShop)

    members.call_on(clean, CleanShop.place, "bob", 4)
    members.call_on(marked, MarkedShop.place, "bob", 5)

    assert not clean.fsm.rules.needs_trial
    assert clean.state.orders[2] == CleanOrder("bob", Decimal(5))
    assert clean.fsm.history.checksum == marked.fsm.history.checksum


@pytest.mark.slow
@pytest.mark.parametrize("machine", [MarkedShop, CleanShop])
def test_a_call_from_before_the_migration_is_refused_after_it(machine):
    members = first_release()
    encode = members.first.fsm.encode
    _, order = encode(FirstShop.add, ("bob", 4, "556"), {})
    _, coupon = encode(FirstShop.add_coupon, ("june",), {})
    members.deploy(MarkedShop)
    members.activate()
    members.deploy(machine)
    fsm = members.first.fsm
    method = fsm.method(machine.place)

    with pytest.raises(VersionError, match="nothing was done"):
        fsm.result(method, members.apply(order))
    with pytest.raises(VersionError, match="add_coupon"):
        fsm.result(method, members.apply(coupon))
    assert members.first.state.by_customer == {"ann": [0]}


def test_a_new_cluster_runs_no_migration_and_has_no_removed_part():
    members = Members(MarkedShop)

    members.call(MarkedShop.place, "ann", 3)

    with pytest.raises(VersionError, match=r"has removed .*add_coupon"):
        members.call(MarkedShop.add_coupon, "may")
    with pytest.raises(VersionError, match=r"has removed .*fax"):
        members.call(MarkedShop.place, "ann", 3, "555")
    assert members.first.restarted(CleanShop).state.by_customer == {"ann": [0]}


def test_data_that_need_a_deleted_migration_name_the_version_that_opens_them():
    with pytest.raises(ReplicaFailedError, match="first open them with version 2"):
        first_release().first.restarted(CleanShop)


@pytest.mark.slow
def test_a_migration_that_is_deleted_without_a_trace_is_refused():
    class Shop(StateMachine):
        version = 2
        orders: dict[int, CleanOrder]
        total: Decimal = Decimal(0)
        by_customer: dict[str, list[int]]
        place = CleanShop.place

    with pytest.raises(ReplicaFailedError, match="migrated=2"):
        second_release().first.restarted(Shop)


def test_a_refused_release_lists_all_faults_with_their_marks():
    @dataclass
    class Order:
        customer: str
        price: Decimal

    class Shop(StateMachine):
        items: dict[int, Order]
        total: Decimal = Decimal(0)

        @command
        def add(self, customer: str, price: int) -> int:
            return 0

    with pytest.raises(ReplicaFailedError) as raised:
        first_release().first.restarted(Shop)

    text = str(raised.value)
    for expected in ("coupons", "fax", "Removed", 'Renamed("name")', "Was(int", "removed=True"):
        assert expected in text
    assert text.count("Was(int") == 2


@pytest.mark.slow
def test_a_name_can_be_given_to_another_field_with_another_type():
    class One(StateMachine):
        count: int = 0

        @command
        def add(self) -> None:
            self.count += 1

    class Two(StateMachine):
        visits: Annotated[int, Renamed("count")] = 0
        count: list[str]

        @command
        def add(self) -> None:
            self.visits += 1

        @command
        def note(self, text: str) -> None:
            self.count.append(text)

    class Three(StateMachine):
        visits: int = 0
        count: list[str]
        add = Two.add
        note = Two.note

    members = Members(One)
    members.call(One.add)
    members.deploy(Two)
    members.activate()
    members.call(Two.note, "a")

    for machine in (Two, Three):
        assert vars(members.first.restarted(machine).state) == {"visits": 1, "count": ["a"]}


def test_skipped_versions_run_their_migrations_in_order():
    class One(StateMachine):
        steps: list[int]

    class Three(One):
        version = 3

        @migration(version=3)
        def another(self) -> None:
            self.steps.append(self.entry.version)

        @migration(version=2)
        def one_more(self) -> None:
            self.steps.append(self.entry.version)

    members = Members(One)
    members.deploy(Three)
    members.activate()

    assert members.first.state.steps == [2, 3]


@pytest.mark.slow
def test_a_late_call_with_the_earlier_type_is_refused_on_every_copy():
    class One(StateMachine):
        prices: list[str]

        @command
        def add(self, price: int) -> None:
            self.prices.append(str(price))

    class Two(StateMachine):
        version = 2
        prices: list[str]

        @command
        def add(self, price: Annotated[Decimal, Was(int)]) -> None:
            self.prices.append(str(price))

    members = Members(One, One)
    members.call(One.add, 2)
    _, late = members.first.fsm.encode(One.add, (1,), {})
    members.deploy(Two)
    with pytest.raises(PausedError):
        members.call(Two.add, Decimal("2.5"))
    members.activate()

    with pytest.raises(VersionError, match="converted values"):
        members.first.fsm.result(members.first.fsm.method(Two.add), members.apply(late))
    with pytest.raises((VersionError, TypeError)):
        members.call(Two.add, 3)
    members.call(Two.add, Decimal("3.5"))
    assert members.first.state.prices == ["2", "3.5"]


@pytest.mark.slow
def test_a_write_to_a_removed_field_raises_and_is_dropped():
    class One(StateMachine):
        notes: list[str]
        count: int = 0

        @command
        def note(self, text: str) -> None:
            self.notes.append(text)
            self.count += 1

    class Two(One):
        version = 2
        oldest = 1
        notes: Annotated[list[str], Removed(dropped=True)]

    members = Members(One, One)
    members.deploy(Two)
    members.call(Two.note, "before")
    members.activate()

    with pytest.raises(AttributeError, match=r"removed Two\.notes"):
        members.call(Two.note, "after")
    assert vars(members.first.state) == {"notes": [], "count": 2}


@pytest.mark.slow
def test_an_int_does_not_pass_for_the_float_that_has_replaced_it():
    class One(StateMachine):
        prices: list[int]

        @command
        def add(self, price: int) -> None:
            self.prices.append(price)

    class Two(StateMachine):
        version = 2
        prices: Annotated[list[float], Was(list[int])]

        @command
        def add(self, price: Annotated[float, Was(int)]) -> None:
            self.prices.append(price)

    class InEuros(Two):
        @migration(version=2)
        def to_euros(self) -> None:
            self.prices = [cents / 100 for cents in self.prices]

    members = Members(One)
    members.call(One.add, 250)
    _, late = members.first.fsm.encode(One.add, (300,), {})
    members.deploy(Two)
    assert "does not have its new type" in members.try_activation().faults[0]

    members.deploy(InEuros)
    members.activate()
    members.apply(late)
    assert members.first.state.prices == [2.5]


def test_a_mixin_that_takes_any_keyword_does_not_hide_migrated():
    seen = {}

    class Registered:
        def __init_subclass__(cls, **options):
            seen.update(options)

    class Shop(StateMachine, Registered, migrated=2, label="shop"):
        version = 2

    assert seen == {"label": "shop"}
    assert Shop._define().migrations.deleted_version == 2


def test_a_typed_dictionary_may_have_an_empty_key():
    class Shop(StateMachine):
        labels: list[TypedDict("Label", {"": int})]

    members = Members(Shop)
    members.first.state.labels.append({"": 1})

    assert not members.first.fsm.rules.differ
    assert members.first.restarted().state.labels == [{"": 1}]


@pytest.mark.slow
def test_the_earlier_release_is_refused_after_a_removal_without_a_new_version():
    class One(StateMachine):
        notes: list[str]

    class Two(One):
        notes: Annotated[list[str], Removed(dropped=True)]

    class Again(One):
        version = 2

    members = Members(One)
    members.deploy(Two)
    members.activate()

    with pytest.raises(ReplicaFailedError, match=r"has removed One\.notes"):
        members.first.restarted(One)
    assert members.first.restarted(Again).fsm.rules.differ


@pytest.mark.slow
def test_a_program_without_the_migration_stops_before_its_activation():
    with pytest.raises(ReplicaFailedError, match="version 2 of FirstShop is active"):
        second_release().replayed(FirstShop)
