"""A call that was encoded before a release converted values is refused behind its activation."""

from decimal import Decimal
from typing import Annotated

import pytest

from harness.state.converted_shops import shop_of
from harness.state.typed_members import Members
from rafthttp import Was
from rafthttp.state.encoding import results
from rafthttp.state.encoding.call_stamps import add_stamp, split_stamp
from rafthttp.state.encoding.methods import PLAIN, WALKED
from rafthttp.state.values.packing import pack, unpack


def to_mills(cents):
    return cents * 10


def to_micros(mills):
    return mills * 1000


def encode(members, price):
    fsm = members.first.fsm
    return fsm.encode(type(fsm.application).store, (price,), {})[1]


def activate(members, machine):
    members.deploy(machine)
    members.activate()


@pytest.mark.slow
@pytest.mark.parametrize("kind", [int, Decimal])
def test_a_late_call_in_an_earlier_unit_changes_nothing(kind):
    members = Members(shop_of(kind))
    members.apply(encode(members, kind(1)))
    in_cents = encode(members, kind(450))
    activate(members, shop_of(Annotated[kind, Was(kind, convert=to_mills, version=2)], 2))
    in_mills = encode(members, kind(4500))

    assert members.apply(in_cents) == results.LATE
    assert members.first.state.value == 10

    micros = Annotated[kind, Was(kind, convert=to_micros, version=3)]
    activate(members, shop_of(micros, 3, migrated=2))

    assert [members.apply(in_cents), members.apply(in_mills)] == [results.LATE] * 2
    assert members.first.state.value == 10_000
    members.apply(encode(members, kind(7)))
    assert members.first.state.value == 7


@pytest.mark.slow
def test_a_call_with_a_stamp_is_refused_by_a_state_from_an_earlier_backup():
    members = Members(shop_of(int))
    activate(members, shop_of(Annotated[int, Was(int, convert=to_mills, version=2)], 2))

    assert Members(shop_of(int)).apply(encode(members, 4500)) == results.LATE


@pytest.mark.slow
def test_a_call_outlasts_a_release_that_converts_nothing():
    members = Members(shop_of(int))
    entry = encode(members, 450)
    activate(members, shop_of(int, 2))

    members.apply(entry)

    assert members.first.state.value == 450


@pytest.mark.parametrize("stamp", [1, 63])
@pytest.mark.parametrize("head", [PLAIN, WALKED])
def test_the_stamp_stands_in_place_of_needs_walk(stamp, head):
    arguments = head + pack({"price": 450})

    stamped = add_stamp(stamp, arguments)

    assert unpack(stamped) == [2 * stamp + (head == WALKED), {"price": 450}]
    assert split_stamp(stamped) == (stamp, arguments)
    assert split_stamp(arguments) == (0, arguments)
