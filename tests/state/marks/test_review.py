"""A trial warns of each value that its release may misread, and fails where that is certain."""

from dataclasses import dataclass, make_dataclass
from datetime import date
from decimal import Decimal
from enum import Enum, IntEnum
from typing import Annotated, Literal

import pydantic
import pytest

from harness.state.converted_shops import ORDER_MAKERS, to_euros
from harness.state.reviewed_shops import Deployment, make_task
from rafthttp import Removed, Was, migration
from rafthttp.features.cluster_state import ClusterState
from rafthttp.features.queues.broadcast_values import build_value_reader, write_broadcast
from rafthttp.state.encoding.schema import warnings_of
from rafthttp.state.replica.stored_log import warn_of_task_marks

OldPlan = Literal["silver", "gold"]
UPGRADED = {"silver": "gold", "gold": "platinum"}
Plan = Annotated[Literal["gold", "platinum"], Was(OldPlan, convert=UPGRADED.__getitem__)]
OldStatus = Literal["open", "closed"]
NewStatus = Literal["open", "solved"]
NEW_NAME = 'Give the part a new name, as for a new unit: Removed(into="NEW_NAME", convert=...)'
BOTH_TYPES = "Wait until such tasks have run, or declare both earlier types"


@dataclass(frozen=True)
class Money:
    euros: Decimal


def to_money(euros: Decimal) -> Money:
    return Money(Decimal(euros))


def any_to_money(price: int | Decimal) -> Money:
    return Money(to_euros(price) if isinstance(price, int) else price)


Euros = Annotated[Decimal, Was(int, convert=to_euros)]
InMoney = Annotated[Money, Was(Decimal, convert=to_money)]


def mentions(texts, *pieces):
    return any(all(piece in text for piece in pieces) for text in texts)


@pytest.mark.parametrize("make", ORDER_MAKERS.values(), ids=ORDER_MAKERS)
def test_a_stored_gold_that_means_platinum_fails_the_trial(make):
    old = make(OldPlan)
    shop = Deployment(old)
    shop.store(old(price="gold"))

    (fault,) = shop.try_release(make(Plan)).faults

    assert fault.startswith("Order.price has a stored value that has both the earlier and the new")
    assert fault.endswith(NEW_NAME)


@pytest.mark.parametrize(
    ("old", "new", "value"),
    [
        (dict[OldPlan, int], dict[Plan, int], {"gold": 1}),
        (tuple[int, OldPlan | None], tuple[int, Plan | None], (1, "gold")),
        (list[OldPlan] | int, list[Plan] | int, ["silver", "gold"]),
    ],
    ids=str,
)
def test_such_a_value_is_found_in_containers(old, new, value):
    shop = Deployment(old)
    shop.store(value)

    assert mentions(shop.try_release(new).faults, "Shop.values has a stored value")


def test_a_renumbered_level_is_found_in_a_model_that_holds_only_values():
    old_level = IntEnum("Level", {"LOW": 1, "HIGH": 2})
    level = IntEnum("Level", {"LOW": 2, "HIGH": 3})
    marked = Annotated[level, Was(old_level, convert=lambda old: level[old_level(old).name])]
    config = {"use_enum_values": True}
    old = pydantic.create_model("Ticket", __config__=config, level=(old_level, ...))
    new = pydantic.create_model("Ticket", __config__=config, level=(marked, ...))
    shop = Deployment(old)
    shop.store(old(level=old_level.HIGH))

    assert mentions(shop.try_release(new).faults, "Ticket.level has a stored value")


WithFallback = Annotated[
    Literal["open", "solved", "unknown"],
    Was(OldStatus, convert=lambda old: {"closed": "solved"}.get(old, "unknown")),
]


def test_a_fallback_is_no_excuse_if_another_value_becomes_the_skipped_one():
    def upgrade(old):
        return "gold" if old == "silver" else "platinum"

    shop = Deployment(OldPlan)
    shop.store("gold")

    result = shop.try_release(Annotated[Literal["gold", "platinum"], Was(OldPlan, convert=upgrade)])

    assert mentions(result.faults, "Shop.values has a stored value")


class _Migrating:
    @migration(version=2)
    def upgrade(self) -> None:
        self.values = [UPGRADED[plan] for plan in self.values]


@pytest.mark.parametrize(
    ("old", "new", "value", "release"),
    [
        (OldPlan, Plan, "gold", {"oldest": 1}),
        (OldPlan, Plan, "gold", {"mixin": _Migrating}),
        (OldStatus, Annotated[NewStatus, Was(OldStatus, convert=lambda _: "solved")], "open", {}),
        (OldStatus, WithFallback, "open", {}),
        (int | str, Annotated[int, Was(int | str, convert=lambda text: int(text) * 100)], 450, {}),
        (str, Annotated[NewStatus, Was(str, convert=lambda _: "solved")], "open", {}),
    ],
    ids=[
        "code for both",
        "a migration",
        "a constant converter",
        "a fallback",
        "no list",
        "from text",
    ],
)
def test_where_a_program_may_rely_on_the_skip_the_trial_only_warns(old, new, value, release):
    shop = Deployment(old)
    shop.store(value)

    result = shop.try_release(new, **release)

    assert result.faults == []
    assert mentions(result.warnings, "Shop.values has a stored value", NEW_NAME)


def test_a_whole_number_among_decimals_is_warned_of_when_they_become_cents():
    old = make_dataclass("Order", [("price", Decimal)])
    cents = Annotated[int, Was(Decimal, convert=lambda euros: int(euros * 100))]
    shop = Deployment(old)
    shop.store(old(Decimal(5)))
    assert shop.try_release(make_dataclass("Order", [("price", cents)])).warnings == []

    shop.state.values[0].price = 5  # as `Order(5)` in a command

    warnings = shop.try_release(make_dataclass("Order", [("price", cents)])).warnings
    assert mentions(warnings, "Order.price has a stored value")


@pytest.mark.parametrize(
    ("old", "new", "value"),
    [
        (int, Euros, 450),
        (int | None, Annotated[Decimal | None, Was(int | None, convert=to_euros)], None),
        (
            OldStatus,
            Annotated[NewStatus, Was(OldStatus, convert={"closed": "solved"}.__getitem__)],
            "open",
        ),
        (str, Annotated[OldStatus, Was(str, convert=str.lower)], "open"),
        (int | None, Annotated[str | None, Was(int | None, convert=str)], None),
    ],
    ids=["distinct", "None in both", "a partial table", "an unchanged value", "None for a class"],
)
def test_a_release_that_reads_each_value_rightly_gets_no_warning(old, new, value):
    shop = Deployment(old)
    shop.store(value)
    shop.enqueue(value)

    result = shop.try_release(new)

    assert result.faults == result.warnings == []


def test_without_such_a_value_the_mark_is_warned_of_since_a_result_or_broadcast_may_have_one():
    shop = Deployment(OldPlan)
    shop.store("silver")

    result = shop.try_release(Plan)

    assert result.faults == []
    assert mentions(result.warnings, "Shop.values", "can have a value that has both")


@pytest.mark.parametrize("writer", ["command", "view", "client"])
def test_a_waiting_gold_fails_the_trial_whoever_has_sent_it(writer):
    shop = Deployment(OldPlan)
    number = shop.enqueue("gold", writer)

    (fault,) = shop.try_release(Plan).faults

    assert fault.startswith("a message waits for the task bill, and value has a value that has")
    assert fault.endswith(f"(number {number})")


def test_a_gold_from_the_new_release_is_no_fault():
    shop = Deployment(OldPlan)
    shop.enqueue("gold", "view", version=2)

    result = shop.try_release(Plan)

    assert result.faults == []
    assert not mentions(result.warnings, "the task bill")


def test_a_client_may_have_the_new_release_during_the_pause():
    shop = Deployment(OldPlan)
    shop.members.call(ClusterState.begin_pause)
    shop.enqueue("gold", "client")

    result = shop.try_release(Plan)

    assert result.faults == []
    assert mentions(result.warnings, "a message waits for the task bill", NEW_NAME)


def test_a_mark_that_has_converted_already_does_not_concern_a_later_trial():
    shop = Deployment(OldPlan)
    shop.release(Plan)
    shop.store("gold")
    shop.enqueue("gold", "client")

    class Migrating:
        @migration(version=3)
        def tidy(self) -> None: ...

    result = shop.try_release(Plan, mixin=Migrating)

    assert result.faults == result.warnings == []


@pytest.mark.parametrize("writer", ["command", "view"])
@pytest.mark.parametrize("in_class", [False, True])
def test_cents_that_have_waited_through_two_changes_fail_the_trial(writer, in_class):
    def kind(price):
        return make_dataclass("Order", [("price", price)]) if in_class else price

    first = kind(int)
    shop = Deployment(first)
    shop.enqueue(first(450), writer)
    shop.release(kind(Euros))

    (fault,) = shop.try_release(kind(InMoney)).faults

    assert f"{'Order.price' if in_class else 'value'} has a value that may be from before" in fault
    assert BOTH_TYPES in fault


def test_a_release_in_between_does_not_hide_such_cents():
    shop = Deployment(int)
    shop.enqueue(450)
    shop.release(Euros)
    shop.release(Euros)

    assert mentions(shop.try_release(InMoney).faults, BOTH_TYPES)


def test_cents_are_also_found_where_the_second_change_gives_a_new_name():
    def to_mills(euros: Decimal) -> int:
        return int(euros * 1000)

    def order(*fields):
        return make_dataclass("Order", fields)

    first = order(("price", int, 0))
    shop = Deployment(first)
    shop.enqueue(first(450))
    shop.release(order(("price", Euros, Decimal(0))))
    moved = Annotated[Decimal, Removed(into="mills", convert=to_mills)]

    result = shop.try_release(order(("price", moved, Decimal(0)), ("mills", int, 0)))

    assert mentions(result.faults, "Order.price", BOTH_TYPES)


@pytest.mark.parametrize(
    ("second", "third", "writer"),
    [
        (Annotated[Decimal, Was(int, convert=Decimal)], InMoney, "command"),
        (Euros, Annotated[Money, Was(Decimal, convert=any_to_money)], "command"),
        (Euros, Annotated[Money, Was(Decimal, convert=lambda one: any_to_money(one))], "command"),
        (Euros, InMoney, "client"),
        (Euros, Annotated[int, Was(Decimal, convert=lambda euros: int(euros * 100))], "command"),
    ],
    ids=["equal results", "annotated for both", "no annotation", "no version", "back to cents"],
)
def test_where_such_a_task_may_be_right_the_trial_only_warns(second, third, writer):
    shop = Deployment(int)
    shop.enqueue(450, writer)
    shop.release(second)

    result = shop.try_release(third)

    assert result.faults == []
    assert mentions(result.warnings, "a message waits for the task bill", BOTH_TYPES)


def test_a_text_that_has_only_become_a_date_may_still_fit_the_next_converter():
    def to_bytes(day: date) -> bytes:
        return str(day).encode()

    shop = Deployment(str)
    shop.enqueue("2026-01-02")
    shop.release(Annotated[date, Was(str, convert=date.fromisoformat)])

    assert mentions(shop.release(Annotated[bytes, Was(date, convert=to_bytes)]), BOTH_TYPES)
    assert shop.read_tasks() == [b"2026-01-02"]


def test_a_list_that_has_only_become_a_tuple_may_still_fit_the_next_converter():
    def join(tags: tuple[str, ...]) -> str:
        return ",".join(tags)

    shop = Deployment(list[str])
    shop.enqueue(["a", "b"])
    shop.release(Annotated[tuple[str, ...], Was(list[str], convert=tuple)])

    shop.release(Annotated[str, Was(tuple[str, ...], convert=join)])

    assert shop.read_tasks() == ["a,b"]


def test_a_mark_with_both_earlier_types_converts_the_cents_without_a_warning():
    shop = Deployment(int)
    shop.enqueue(450)
    shop.release(Euros)
    shop.enqueue(Decimal("4.5"))

    warnings = shop.release(Annotated[Money, Was(int | Decimal, convert=any_to_money)])

    assert warnings == []
    assert shop.read_tasks() == [Money(Decimal("4.5"))] * 2


@pytest.mark.parametrize(("writer", "is_fault"), [("command", True), ("client", False)])
def test_it_is_not_enough_to_declare_both_types_for_a_converter_of_euros(writer, is_fault):
    shop = Deployment(int)
    shop.enqueue(450, writer)
    shop.release(Euros)

    result = shop.try_release(Annotated[Money, Was(int | Decimal, convert=to_money)])

    assert mentions(result.faults if is_fault else result.warnings, "the task bill", BOTH_TYPES)


def test_a_move_that_nothing_carries_out_is_warned_of_in_a_backup_without_a_pause():
    shop = Deployment(make_dataclass("Order", [("name", str, "")]))
    moved = Annotated[str, Removed(into="contact")]

    result = shop.try_release(make_dataclass("Order", [("name", moved, ""), ("contact", str, "")]))

    assert mentions(result.warnings, "Order.name has Removed(into=...), but its values would be")


def test_a_task_from_between_the_changes_is_converted_without_a_warning():
    shop = Deployment(int)
    shop.store(1)
    shop.release(Euros)
    shop.enqueue(Decimal("4.5"))

    assert shop.release(InMoney) == []
    assert shop.read_tasks() == [Money(Decimal("4.5"))]


def test_a_dead_letter_causes_a_warning_in_place_of_the_fault():
    shop = Deployment(int)
    shop.enqueue(450)
    shop.dead_letter_all()
    shop.release(Euros)

    result = shop.try_release(InMoney)

    assert result.faults == []
    assert mentions(result.warnings, "a dead letter waits for the task bill", BOTH_TYPES)


def test_a_member_that_had_another_meaning_two_releases_ago_is_warned_of():
    first = Enum("Plan", {"SILVER": "silver", "GOLD": "gold"})
    second = Enum("Plan", {"GOLD": "gold", "PLATINUM": "platinum"})
    shop = Deployment(first)
    shop.enqueue(first.GOLD)
    shop.release(Annotated[second, Was(first, convert=lambda old: second(UPGRADED[old.value]))])

    result = shop.try_release(Annotated[bytes, Was(second, convert=lambda old: old.name.encode())])

    assert mentions(result.warnings, "the task bill, and value has a value", BOTH_TYPES)


def test_a_member_that_the_release_cannot_read_is_explained_by_the_earlier_change():
    first = Enum("Plan", {"SILVER": "silver", "GOLD": "gold"})
    second = Enum("Plan", {"GOLD": "gold", "PLATINUM": "platinum"})
    shop = Deployment(first)
    shop.enqueue(first.SILVER)
    shop.release(Annotated[second, Was(first, convert=lambda old: second(UPGRADED[old.value]))])

    result = shop.try_release(Annotated[bytes, Was(second, convert=lambda old: old.name.encode())])

    assert mentions(result.faults, "an earlier change of Shop.send().value or", BOTH_TYPES)


def test_a_none_that_an_earlier_converter_has_replaced_is_warned_of():
    shop = Deployment(int | None)
    shop.enqueue(None)
    shop.release(Annotated[Decimal, Was(int | None, convert=lambda cents: to_euros(cents or 0))])

    result = shop.try_release(Annotated[str, Was(Decimal, convert=str)])

    assert mentions(result.warnings, "the task bill", BOTH_TYPES)


@pytest.mark.parametrize(
    "members", [{"LOW": 1, "HIGH": 2, "TOP": 3}, {"LOW": 1, "HIGH": 2}], ids=["more", "the same"]
)
def test_an_enum_that_keeps_all_members_cannot_give_them_other_meanings(members):
    first = IntEnum("Level", {"LOW": 1, "HIGH": 2})
    old_level = IntEnum("OldLevel", {"LOW": 1, "HIGH": 2})
    level = IntEnum("Level", members)
    shifting = Annotated[level, Was(old_level, convert=lambda old: level(old % len(level) + 1))]
    shop = Deployment(first)
    assert mentions(shop.try_release(shifting).warnings, "Shop.values", "can have a value")

    shop.store(first.HIGH)

    assert mentions(shop.try_release(shifting).faults, "Shop.values has a stored value", NEW_NAME)
    shop.members.deploy(shop.make_next(Annotated[level, Was(old_level, convert=level)]))
    assert not shop.members.first.fsm.rules.needs_trial


def test_a_cluster_that_never_had_the_earlier_enum_may_keep_the_mark():
    old_level = IntEnum("OldLevel", {"LOW": 1, "HIGH": 2})
    level = IntEnum("Level", {"LOW": 1, "HIGH": 2, "TOP": 3})
    shifting = Annotated[level, Was(old_level, convert=lambda old: level(old + 1))]
    shop = Deployment(shifting)
    shop.store(level.HIGH)

    shop.members.deploy(shop.make_next(shifting))

    assert not shop.members.first.fsm.rules.needs_trial


@pytest.mark.parametrize(
    ("old", "value", "new", "advice"),
    [(int, 450, InMoney, BOTH_TYPES), (OldPlan, "gold", Plan, NEW_NAME)],
    ids=["neither type", "both types"],
)
def test_without_a_trial_the_start_warns_of_the_marks_of_a_task(old, value, new, advice):
    shop = Deployment(old)
    shop.enqueue(value, "view")
    fsm = shop.members.first.fsm
    fsm.cluster.declare_task(make_task(old))
    assert warn_of_task_marks(fsm, is_brief=True) == []

    fsm.cluster.declare_task(make_task(new))

    assert mentions(warn_of_task_marks(fsm, is_brief=True), "the task bill", advice)


def test_the_start_warns_of_a_task_whose_parameter_may_have_gone_back_to_its_type():
    shop = Deployment(Decimal)
    shop.enqueue(Decimal(450), "view")
    found = []
    for _ in range(2):
        shop.release(Decimal)
        shop.members.first.fsm.cluster.declare_task(make_task(Euros))
        found.append(len(warn_of_task_marks(shop.members.first.fsm, is_brief=True)))

    assert found == [0, 1]  # two changes need two releases


def test_a_task_with_its_own_converter_is_warned_of_after_the_state_has_left_the_same_type():
    shop = Deployment(OldPlan)
    shop.release(Plan)
    shop.enqueue("gold", "client")
    fsm = shop.members.first.fsm
    assert warn_of_task_marks(fsm, is_brief=True) == []

    own_mark = Was(OldPlan, convert={"silver": "platinum", "gold": "platinum"}.__getitem__)
    fsm.cluster.declare_task(make_task(Annotated[Literal["gold", "platinum"], own_mark]))

    assert mentions(warn_of_task_marks(fsm, is_brief=True), "the task bill", NEW_NAME)


FirstTier = Enum("Tier", {"SILVER": "silver", "GOLD": "gold"})
SecondTier = Enum("Tier", {"GOLD": "gold", "PLATINUM": "platinum"})
TierName = Annotated[str, Was(SecondTier, convert=lambda tier: tier.name)]


@pytest.mark.parametrize(
    ("kind", "right", "doubtful", "cause"),
    [
        (InMoney, Decimal(5), 450, "lacks the type in its mark"),
        (Annotated[str, Was(float, convert=str)], 4.5, 450, "lacks the type in its mark"),
        (TierName, SecondTier.GOLD, FirstTier.GOLD, "lacks the type in its mark"),
        (Plan, "silver", "gold", "has both the earlier and the new type"),
    ],
    ids=["cents", "cents as a float", "a replaced enum", "both types"],
)
def test_a_subscriber_warns_once_of_a_value_that_it_may_misread(
    kind, right, doubtful, cause, caplog
):
    read_value = build_value_reader(make_dataclass("Order", [("price", kind)]))
    order = make_dataclass("Order", [("price", type(doubtful))])
    plain = make_dataclass("Order", [("price", type(right))])
    read_value(write_broadcast(plain(right)))
    assert caplog.messages == []

    for _ in range(2):
        read_value(write_broadcast(order(doubtful)))

    (warning,) = caplog.messages
    assert warning.startswith(f"Order.price has a value in a broadcast that {cause}")


@pytest.mark.parametrize("member", FirstTier)
def test_the_start_also_warns_of_an_enum_from_two_changes_of_a_parameter_ago(member):
    shop = Deployment(FirstTier)
    shop.enqueue(member, "view")
    fsm = shop.members.first.fsm

    fsm.cluster.declare_task(make_task(TierName))

    assert mentions(warn_of_task_marks(fsm, is_brief=True), "an earlier change", BOTH_TYPES)


def test_the_activation_keeps_the_warnings_until_the_next_one():
    shop = Deployment(OldPlan)
    warnings = shop.release(Plan)
    assert warnings
    assert list(warnings_of(shop.members.first.restarted().fsm.rules.active)) == warnings

    shop.release(Literal["gold", "platinum"])

    assert warnings_of(shop.members.first.fsm.rules.active) == ()


def test_the_review_gives_a_converter_only_copies():
    def to_pair(items):
        items.append(0)
        return tuple(items)

    shop = Deployment(list[int])
    shop.store([1])
    shop.enqueue([1])

    shop.release(Annotated[tuple[int, int], Was(list[int], convert=to_pair)])

    assert shop.state.values == shop.read_tasks() == [(1, 0)]
