"""Defaults change with a mark, and data that skip releases end as if they had taken each."""

import dataclasses
import random
from decimal import Decimal
from enum import Enum
from typing import Annotated, NamedTuple

import msgspec
import pydantic
import pytest

from harness.state.typed_members import Members
from rafthttp import Removed, StateMachine, Was, command, migration
from rafthttp.raft.errors import PausedError, ReplicaFailedError
from rafthttp.state.builtin.versions import AGES_SINCE, LATE_VALUES_SINCE
from rafthttp.state.replica.trial import TrialOrder, try_activation

pytestmark = pytest.mark.slow

CURRENCY = Annotated[str, Was(str, default="EUR")]
FEE = Annotated[Decimal, Was(int, default=500)]


def to_euros(cents):
    return Decimal(cents) / 100


def release(number, annotation=None, default=None, changes=(), *, is_frozen=False):
    """Return a shop in which a field and an attribute `fee` are alike, and migrate alike."""
    fields = [] if annotation is None else [("fee", annotation, default)]
    order_class = dataclasses.make_dataclass("Order", [("id", int, 0), *fields], frozen=is_frozen)

    class Shop(StateMachine):
        version = number
        orders: list[order_class]
        if annotation is not None:
            fee: annotation = default

        @command
        def add(self) -> None:
            self.orders.append(order_class())

    def migration_to(version, change):
        def migrate(self):
            if change == "add":
                self.orders.append(order_class())
                return
            self.fee = change(self.fee)
            self.orders = [dataclasses.replace(one, fee=change(one.fee)) for one in self.orders]

        migrate.__name__ = f"to_{version}"
        return migration(version=version)(migrate)

    methods = {f"to_{version}": migration_to(version, change) for version, change in changes}
    return type("Shop", (Shop,), methods)


def take(first, *later, library_version=0):
    members = Members(first, library_version=library_version)
    members.call(first.add)
    for machine in later:
        members.deploy(machine)
        if library_version:
            members.activate_as_earlier(library_version)
        else:
            members.activate()
    return members


def replay_activations(members, first):
    """Return a copy with the last class that has applied all but the first release's entries."""
    member = take(first).first.restarted(type(members.first.state))
    for log in members.log[2:]:
        member.fsm.apply(log)
    return member


def fees(member):
    return [holder.fee for holder in (member.state, *member.state.orders)]


def test_a_default_changes_at_the_activation():
    first = release(1)
    marked = release(2, CURRENCY, "USD")
    members = take(first, release(1, str, "EUR"), marked)
    members.call(marked.add)

    assert fees(members.first) == ["EUR", "EUR", "USD"]
    assert fees(replay_activations(members, first)) == fees(members.first)
    assert fees(members.first.restarted(release(2, str, "USD"))) == fees(members.first)
    assert members.first.fsm.rules.of[""].fit.active.retyped == {}


def test_a_new_default_needs_a_higher_version_and_the_right_mark():
    members = take(release(1, str, "EUR"))
    members.deploy(release(1, CURRENCY, "USD"))
    assert "needs `version = 2`" in members.first.fsm.rules.find_release_faults()[0]

    with pytest.raises(ReplicaFailedError, match="its mark the earlier default"):
        take(release(1, str, "CHF"), release(2, CURRENCY, "USD"))


def test_the_default_of_an_argument_changes_at_the_activation():
    def shop(number, annotation, default):
        class Shop(StateMachine):
            version = number

            @command
            def pay(self, currency: annotation = default) -> str:
                return currency

        return Shop

    members = Members(shop(1, str, "EUR"))
    marked = shop(2, CURRENCY, "USD")
    members.deploy(marked)

    with pytest.raises(PausedError):
        members.call(marked.pay)
    members.activate()
    assert members.call(marked.pay) == "USD"


def test_no_command_runs_back_for_a_default():
    calls = []

    def to_cents(euros):
        calls.append(euros)
        return int(euros * 100)

    marked = release(2, Annotated[Decimal, Was(int, convert=to_euros, back=to_cents)], Decimal(5))
    members = take(release(1, int, 500), library_version=AGES_SINCE - 1)
    writer = members.first
    members.deploy(marked)
    calls.clear()
    members.call_on(writer, type(writer.state).add)

    assert fees(members.first) == [500, 500, 500]
    assert calls == []


def test_a_list_becomes_a_dictionary_also_if_its_release_is_skipped():
    first = release(1)

    class WithList(first):
        version = 2
        tags: list[str]

        @migration(version=2)
        def fill(self):
            self.tags.append("new")

    class WithDictionary(WithList):
        version = 3
        tags: Annotated[dict[str, int], Was(list[str])]

        @migration(version=3)
        def count(self):
            self.tags = dict.fromkeys(self.tags, 1)

    assert take(first, WithList, WithDictionary).first.state.tags == {"new": 1}
    assert take(first, WithDictionary).first.state.tags == {"new": 1}


def test_a_skipped_default_is_converted_once():
    members = take(release(1), release(2, FEE, Decimal(5), [(2, to_euros)]))

    assert fees(members.first) == fees(replay_activations(members, release(1))) == [5, 5]


def test_the_converter_of_a_skipped_part_needs_no_second_trial():
    fee = Annotated[Decimal, Was(int, default=500, convert=to_euros, version=2)]
    members = take(release(1))
    members.deploy(release(2, fee, Decimal(5), [(2, lambda fee: fee)]))

    result = try_activation(members.first.fsm, TrialOrder(len(members.log), 0, reverses_sets=True))

    assert result.faults == []
    assert not result.has_reversed_sets


def test_a_skipped_enum_may_have_its_values_in_a_dataclass_of_pydantic():
    class Fee(Enum):
        LOW = "low"
        HIGH = "high"

    @pydantic.dataclasses.dataclass(config={"use_enum_values": True})
    class Order:
        id: int = 0
        fee: Annotated[Fee, Was(int, default=500)] = Fee.LOW

    class Shop(StateMachine):
        version = 2
        orders: list[Order]

        @command
        def add(self) -> None: ...

        @migration(version=2)
        def name_fees(self):
            self.orders = [Order(order.id, Fee.HIGH) for order in self.orders]

    assert take(release(1), Shop).first.state.orders[0].fee == "high"


def test_an_activation_of_an_earlier_library_migrates_the_present_default():
    marked = release(2, FEE, Decimal(5), [(2, to_euros)])

    members = take(release(1), marked, library_version=LATE_VALUES_SINCE - 1)

    assert fees(members.first) == [Decimal("0.05")] * 2


@pytest.mark.parametrize("is_frozen", [False, True])
def test_a_part_that_no_migration_changes_gets_its_present_default(is_frozen):
    marked = release(2, FEE, Decimal(5), [(2, lambda fee: fee)], is_frozen=is_frozen)

    assert fees(take(release(1, is_frozen=is_frozen), marked).first) == [5, 5]


@pytest.mark.parametrize(
    ("changes", "fault"),
    [
        ([(2, "add"), (3, to_euros)], "first open the data with version 2"),
        ([(2, lambda fee: fee + 1)], "does not have its new type"),
    ],
)
def test_a_trial_fails_where_a_skip_would_give_other_values(changes, fault):
    members = take(release(1))
    members.deploy(release(3, FEE, Decimal(5), changes))

    assert fault in members.try_activation().faults[0]


def test_a_move_of_a_part_that_the_data_lack_and_a_migration_fills_is_refused():
    class Moved(release(3)):
        name: Annotated[str, Removed(into="title", convert=str.title, version=3)]
        title: str

        @migration(version=2)
        def fill(self):
            self.name = "ann"

    members = take(release(1))
    members.deploy(Moved)

    assert "the data lack Moved.name" in members.try_activation().faults[0]


def test_a_converter_in_a_class_that_a_skipped_migration_may_build_is_refused():
    class Empty(StateMachine):
        pass

    members = Members(Empty)
    fee = Annotated[Decimal, Was(int, convert=to_euros, version=3)]
    order_class = dataclasses.make_dataclass("Order", [("fee", fee)])

    class Filled(StateMachine):
        version = 3
        orders: list[order_class]

        @migration(version=2)
        def fill(self):
            self.orders.append(order_class(500))

    members.deploy(Filled)

    assert "the data lack Order.fee" in members.try_activation().faults[0]


def test_a_skipped_default_that_converts_to_another_than_the_present_one_is_refused():
    marked = release(2, Annotated[Decimal, Was(int, default=500, convert=to_euros)], Decimal(6))

    with pytest.raises(ReplicaFailedError, match=r"the data lack Order\.fee"):
        take(release(1), marked)


def test_a_new_part_may_share_a_mark_that_is_done():
    marked = release(2, CURRENCY, "USD")

    class Later(marked):
        refunds: CURRENCY = "USD"

    assert take(release(1, str, "EUR"), marked, Later).first.state.refunds == "USD"


class History(NamedTuple):
    releases: list
    may_be_refused: bool


def draw_history(draw, *, is_by_age):
    """Add a part, change its type or default, and perhaps migrate it before and afterwards."""
    cents = draw.randrange(1, 900)
    is_frozen = draw.random() < 0.5
    way = draw.choice(["migration", "converter", "default"])
    releases = [release(1, is_frozen=is_frozen)]
    changes = []

    def add(annotation, default, change=None, step=1):
        number = releases[-1].version + step
        if change is not None:
            changes.append((number, change))
        releases.append(release(number, annotation, default, changes, is_frozen=is_frozen))

    add(int, cents, step=draw.randrange(2))
    if draw.random() < 0.5:
        add(int, cents, lambda fee: fee + 7)
    mark = Was(int, default=cents)
    if way == "converter":
        version = releases[-1].version + 1 if is_by_age else 0
        mark = Was(int, default=cents, convert=to_euros, version=version)
    annotation = Annotated[int if way == "default" else Decimal, mark]
    default = 1000 if way == "default" else to_euros(cents)
    add(annotation, default, to_euros if way == "migration" else None)
    if draw.random() < 0.5:
        add(annotation, default, lambda fee: fee + 3)
    return History(releases, way == "converter" and bool(changes))


@pytest.mark.wide
@pytest.mark.parametrize("seed", range(24))
def test_skipping_releases_ends_like_taking_each(seed):
    releases, may_be_refused = draw_history(random.Random(seed), is_by_age=True)
    taking_each = take(*releases)
    expected = repr(fees(taking_each.first))

    assert repr(fees(replay_activations(taking_each, releases[0]))) == expected
    for count in range(1, len(releases) - 1):
        members = take(*releases[:count])
        members.deploy(releases[-1])
        if may_be_refused and (faults := members.try_activation().faults):
            assert "first open them" in faults[0].lower()
        else:
            members.activate()
            assert repr(fees(members.first)) == expected


@pytest.mark.wide
@pytest.mark.parametrize("seed", range(24))
def test_the_last_class_replays_the_releases_of_0_12(seed):
    releases, _ = draw_history(random.Random(seed), is_by_age=False)

    members = take(*releases, library_version=AGES_SINCE - 1)

    assert repr(fees(members.replayed())) == repr(fees(members.first))


def test_an_activation_of_0_12_converts_a_skipped_part_after_the_migration():
    fee = Annotated[Decimal, Was(int, default=500, convert=to_euros)]
    marked = release(2, fee, Decimal(5), [(2, lambda cents: cents + 50)])

    members = take(release(1), marked, library_version=AGES_SINCE - 1)

    assert fees(members.first) == [Decimal("5.5")] * 2


def test_a_new_field_that_shares_an_alias_has_its_present_default_in_the_migration():
    class Shop(release(2, FEE, Decimal(5))):
        shipping: FEE = Decimal(5)

        @migration(version=2)
        def add_shipping(self):
            for holder in (self, *self.orders):
                holder.fee = to_euros(holder.fee) + self.shipping

    first = release(1, int, 500)
    members = take(first, Shop)
    assert fees(members.first) == fees(replay_activations(members, first)) == [10, 10]


def test_a_struct_may_keep_a_default_that_its_earlier_type_cannot_have():
    def shop(number, annotation, default):
        class Shop(StateMachine):
            version = number
            orders: list[msgspec.defstruct("Order", [("tags", annotation, default)])]

        return Shop

    members = Members(shop(1, list[str], []))
    members.deploy(shop(2, Annotated[dict[str, int], Was(list[str])], {}))
    assert members.try_activation().faults == []
