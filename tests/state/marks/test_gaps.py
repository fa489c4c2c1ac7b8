"""A start warns of the changes that need a pause, and of no others."""

import re
from dataclasses import make_dataclass
from decimal import Decimal
from enum import Enum
from pathlib import Path
from typing import Annotated

import attrs
import pytest
from pydantic import create_model

from harness.state.converted_shops import Price, shop_of
from harness.state.typed_members import Members
from rafthttp import Renamed, StateMachine, Was, command
from rafthttp.features.cluster_state import ClusterState
from rafthttp.features.queues.arguments import TaskSignature
from rafthttp.features.queues.broadcast_values import write_broadcast
from rafthttp.state.builtin.versions import EARLIER_DUMPS_SINCE
from rafthttp.state.marks.gaps import Gap
from rafthttp.state.replica.stored_log import list_warnings

REFERENCE = Path(__file__).parents[3] / "docs/reference/state-machines.md"

OldStatus = Enum("Status", {"OPEN": "open", "PENDING": "pending"})
Status = Enum("Status", {"OPEN": "open", "WAITING": "waiting"})
Euros = Annotated[float, Was(int, convert=lambda cents: cents / 100)]


def warnings_of(members):
    return list_warnings(members.first.fsm.rules)


def deployed(first, second):
    members = Members(first)
    members.deploy(second)
    return members


def desk(annotation, number, lowest=1):
    ticket = make_dataclass("Ticket", [("status", annotation)])

    class Desk(StateMachine):
        version = number
        oldest = lowest
        tickets: list[ticket]

        @command
        def reopen(self) -> None:
            self.tickets[0].status = Status.OPEN

        @command
        def clear(self) -> None:
            self.tickets.clear()

    return Desk


SECOND_ENUM = Annotated[Status, Was(OldStatus, convert=lambda old: Status(old.value))]


def test_the_reference_lists_exactly_the_gaps():
    section = REFERENCE.read_text("utf-8").partition("### Changes that need a pause")[2]
    rows = re.findall(r"^\| .+ \| (.+) \|$", section.partition("\n### ")[0], re.MULTILINE)

    assert rows[1:] == [gap.value for gap in Gap]


@pytest.mark.slow
def test_a_second_enum_is_named_with_its_commands_until_the_activation():
    members = deployed(desk(OldStatus, 1), desk(SECOND_ENUM, 2))

    (warning,) = warnings_of(members)
    assert "Ticket.status with Was(Status)" in warning
    assert "Check Desk.reopen()." in warning
    assert "`rafthttp release pause`" in warning
    members.activate()
    assert warnings_of(members) == []


@pytest.mark.slow
def test_a_program_that_runs_nothing_before_its_activation_gets_no_warning():
    assert warnings_of(deployed(desk(OldStatus, 1), desk(SECOND_ENUM, 2, lowest=2))) == []


@pytest.mark.slow
@pytest.mark.parametrize(
    ("annotation", "count"),
    [(Euros, 1), (Price, 0), (Annotated[float, Was(int, convert=float)], 0)],
)
def test_a_whole_number_is_a_gap_only_where_it_fits_both_units(annotation, count):
    warnings = warnings_of(deployed(shop_of(int), shop_of(annotation, 2)))

    assert [Gap.WHOLE_NUMBER.value in warning for warning in warnings] == [True] * count


@pytest.mark.parametrize(("annotation", "price"), [(Euros, 8.0), (Price, Decimal(8))])
def test_a_task_gets_whole_euros_of_the_new_type_unconverted(annotation, price):
    def charge(price: annotation) -> None: ...

    signature = TaskSignature("charge", charge)

    assert signature.read(signature.write([price], {}), signature.method.table) == (8,)


@pytest.mark.slow
@pytest.mark.parametrize(("converter", "count"), [(Decimal, 1), (None, 0)])
def test_a_converter_of_attrs_is_a_gap(converter, count):
    first = attrs.make_class("Order", {"price": attrs.field(type=int)})
    second = attrs.make_class("Order", {"price": attrs.field(type=Price, converter=converter)})
    warnings = warnings_of(deployed(shop_of(first), shop_of(second, 2)))

    assert [Gap.BY_ATTRS.value in warning for warning in warnings] == [True] * count


@pytest.mark.slow
@pytest.mark.parametrize(
    ("active", "count"), [(EARLIER_DUMPS_SINCE - 1, 1), (EARLIER_DUMPS_SINCE, 0)]
)
def test_a_dump_of_pydantic_is_a_gap_under_the_rules_of_0_10(active, count, monkeypatch):
    def shop(annotation, number):
        class Shop(shop_of(create_model("Order", price=(annotation, ...)), number)):
            @command
            def dump(self) -> str:
                return self.value.model_dump_json()

        return Shop

    with monkeypatch.context() as patch:
        patch.setattr(ClusterState, "version", active)
        members = Members(shop(int, 1))
    members.deploy(shop(Price, 2))

    assert [Gap.BY_PYDANTIC.value in one for one in warnings_of(members)] == [True] * count


def test_a_publisher_warns_that_old_subscribers_get_the_default_of_a_renamed_attribute(caplog):
    notice = make_dataclass("Notice", [("caption", Annotated[str, Renamed("title")], "")])

    write_broadcast(notice("Closed"))

    (warning,) = caplog.messages
    assert "Notice.caption is renamed" in warning
