"""A retyped attribute whose new default is None goes back to the earlier type where it can."""

from dataclasses import make_dataclass
from datetime import date
from decimal import Decimal
from typing import Annotated

import pytest

from harness.state.converted_shops import shop_of, to_cents, to_euros
from harness.state.typed_members import Members
from rafthttp import Was

DAY = date(2020, 1, 1)


def to_day(is_closed):
    return DAY if is_closed else None


def to_flag(day):
    return day is not None


def deploy(earlier_kind, earlier_default, kind):
    """Return members whose next release has the default None, and an object with that default."""
    first = make_dataclass("Ticket", [("value", earlier_kind, earlier_default)])
    second = make_dataclass("Ticket", [("value", kind, None)])
    members = Members(shop_of(first))
    members.deploy(shop_of(second, 2))
    return members, second()


def converted_back(members, ticket):
    fit = members.first.fsm.rules.of[""].fit
    conversions = fit.conversions(fit.converting)
    return conversions.to_earlier("", fit.definition.fields, {"value": ticket})["value"]


def test_a_new_default_of_none_is_stored_as_what_back_makes_of_it():
    closed = Annotated[date | None, Was(bool, convert=to_day, back=to_flag)]
    members, ticket = deploy(bool, False, closed)

    members.call(type(members.first.state).store, ticket)

    assert members.first.state.value.value is False
    members.activate()
    assert members.first.state.value.value is None


@pytest.mark.parametrize("earlier_kind", [int, int | None])
@pytest.mark.parametrize("back", [to_cents, lambda euros: to_cents(euros or 0), None])
def test_none_stays_if_it_was_the_earlier_default_too(earlier_kind, back):
    price = Annotated[Decimal | None, Was(earlier_kind, convert=to_euros, back=back)]

    assert converted_back(*deploy(earlier_kind, None, price)).value is None


def test_none_stays_if_the_mark_names_it_as_the_earlier_default():
    closed = Annotated[date | None, Was(bool, convert=to_day, back=to_flag, default=None)]

    assert converted_back(*deploy(bool, None, closed)).value is None
