"""A message's enum is converted if a release has given its name to another enum."""

from dataclasses import make_dataclass
from enum import Enum, IntEnum
from typing import Annotated

import pydantic
import pytest

from harness.state.converted_shops import ORDER_MAKERS
from harness.state.reviewed_shops import Deployment, make_task
from rafthttp import Removed, Was
from rafthttp.features.queues.arguments import write_body
from rafthttp.features.queues.broadcast_values import (
    OtherVersionError,
    build_value_reader,
    write_broadcast,
)
from rafthttp.features.queues.parts import ALL_MEMBERS
from rafthttp.state.sessions.client_versions import Versions
from rafthttp.state.values.packing import pack, unpack

FirstLevel = IntEnum("Level", {"LOW": 1, "HIGH": 2})
OldLevel = IntEnum("OldLevel", {"LOW": 1, "HIGH": 2})
Level = IntEnum("Level", {"LOW": 2, "HIGH": 3})
MarkedLevel = Annotated[Level, Was(OldLevel, convert=lambda old: Level[old.name], version=2)]

FirstPlan = Enum("Plan", {"SILVER": "silver", "GOLD": "gold"})
OldPlan = Enum("OldPlan", {"SILVER": "silver", "GOLD": "gold"})
Plan = Enum("Plan", {"GOLD": "gold", "PLATINUM": "platinum"})
UPGRADED = {OldPlan.SILVER: Plan.GOLD, OldPlan.GOLD: Plan.PLATINUM}
MarkedPlan = Annotated[Plan, Was(OldPlan, convert=UPGRADED.__getitem__, version=2)]


def read(kind, body):
    task = make_task(kind)
    return task.read(body, task.method.table)[0]


def without_descriptions(body):
    """Return a body as release 0.11 writes it."""
    *head, parts = unpack(body)
    for used in parts.values():
        used.pop(ALL_MEMBERS, None)
    return pack([*head, parts])


@pytest.mark.parametrize("writer", ["command", "view", "client"])
@pytest.mark.parametrize("make", ORDER_MAKERS.values(), ids=ORDER_MAKERS)
def test_a_waiting_task_gets_the_converted_members_whoever_has_sent_it(make, writer):
    old = make(FirstPlan)
    new = make(MarkedPlan)
    shop = Deployment(old)
    shop.enqueue(old(price=FirstPlan.SILVER), writer)
    shop.enqueue(old(price=FirstPlan.GOLD), writer)

    shop.release(new)
    shop.enqueue(new(price=Plan.GOLD), writer)

    expected = [Plan.GOLD, Plan.PLATINUM, Plan.GOLD]
    assert shop.read_tasks() == [new(price=plan) for plan in expected]


def test_a_subscriber_gets_only_the_members_of_a_new_publisher():
    read_value = build_value_reader(list[MarkedLevel])

    with pytest.raises(OtherVersionError):
        read_value(write_broadcast([FirstLevel.HIGH], Versions(1, 1)))
    assert read_value(write_broadcast([Level.LOW], Versions(2, 2))) == [Level.LOW]  # also 2


def test_a_writer_may_have_lacked_a_member_that_was_added_before_the_change():
    earliest = IntEnum("Level", {"HIGH": 2})

    assert read(MarkedLevel, write_body([earliest.HIGH], {})) is Level.HIGH


def test_the_new_enum_may_have_gained_a_member_since_the_message_was_written():
    grown = Enum("Plan", {"GOLD": "gold", "PLATINUM": "platinum", "DIAMOND": "diamond"})
    marked = Annotated[grown, Was(OldPlan, convert=lambda _: grown.DIAMOND)]

    assert read(marked, write_body([Plan.GOLD], {})) is grown.GOLD


def test_no_class_needs_to_have_the_earlier_name():
    as_text = Annotated[str, Was(OldPlan, convert=lambda old: old.name)]

    assert read(as_text, write_body([FirstPlan.GOLD], {})) == "GOLD"


def test_a_part_with_a_new_name_gets_the_converted_member():
    moved = Annotated[OldPlan | None, Removed(into="tier", convert=UPGRADED.__getitem__)]
    old = make_dataclass("Order", [("plan", FirstPlan | None, None)])
    new = make_dataclass("Order", [("plan", moved, None), ("tier", Plan | None, None)])

    assert read(new, write_body([old(FirstPlan.GOLD)], {})) == new(tier=Plan.PLATINUM)


def test_if_the_writer_had_neither_enum_exactly_the_trial_finds_the_doubt():
    shop = Deployment(FirstPlan)
    shop.enqueue(Enum("Plan", {"GOLD": "gold"}).GOLD, "client", version=1)

    (fault,) = shop.try_release(MarkedPlan).faults

    assert "value has a value from before its mark that has the new type already" in fault


@pytest.mark.parametrize("is_alone", [True, False])
def test_an_enum_that_the_writer_had_beside_the_earlier_one_stays_itself(is_alone):
    priority = Enum("Priority", {"LOW": 1, "HIGH": 2})
    severity = Enum("Severity", {"LOW": 1, "HIGH": 2, "FATAL": 3})
    grown = Enum("Severity", {"LOW": 1, "HIGH": 2, "FATAL": 3, "NONE": 4})
    shop = Deployment(list[priority | severity])
    shop.enqueue([severity.LOW] if is_alone else [severity.LOW, priority.LOW], "view")

    def convert(old):
        return grown.NONE if isinstance(old, priority) else old

    shop.release(list[Annotated[grown, Was(priority | grown, convert=convert, version=2)]])

    assert shop.read_tasks() == [[grown.LOW] if is_alone else [grown.LOW, grown.NONE]]


def test_an_attribute_without_the_mark_keeps_the_member_of_that_name_or_is_refused():
    def model(plan, other):
        return pydantic.create_model("Order", plan=(plan, ...), other=(other, ...))

    old = model(FirstPlan, FirstPlan)
    new = model(MarkedPlan, Plan)

    order = read(new, write_body([old(plan="gold", other="gold")], {}))
    assert (order.plan, order.other) == (Plan.PLATINUM, Plan.GOLD)
    with pytest.raises(TypeError, match="Plan of this program lacks the value 'silver'"):
        read(new, write_body([old(plan="gold", other="silver")], {}))
    with pytest.raises(TypeError, match=r"has changed Level\.HIGH"):
        read(tuple[MarkedLevel, Level], write_body([(FirstLevel.HIGH, FirstLevel.HIGH)], {}))


def test_without_a_description_the_used_members_decide_where_they_can():
    assert read(MarkedPlan, without_descriptions(write_body([FirstPlan.SILVER], {}))) is Plan.GOLD
    assert read(MarkedLevel, without_descriptions(write_body([FirstLevel.HIGH], {}))) is Level.HIGH


def test_where_they_cannot_the_trial_fails():
    shop = Deployment(FirstPlan)
    number = shop.enqueue(FirstPlan.GOLD, "client")
    message = shop.members.first.fsm.cluster.message_queues["task/bill"].waiting[number]
    message.body = without_descriptions(message.body)

    (fault,) = shop.try_release(MarkedPlan).faults

    assert "value has a value from before its mark that has the new type already" in fault
