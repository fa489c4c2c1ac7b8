"""Arguments are converted to the annotated type at any depth, and keep what they have."""

from collections import deque
from dataclasses import dataclass
from typing import NamedTuple, NotRequired, TypedDict

import pytest
from pydantic import BaseModel

from harness.state.portraits import assert_same
from harness.state.typed_members import Members
from rafthttp import StateMachine, command


@dataclass
class Seat:
    row: int


@dataclass
class OtherSeat:
    row: int


class SeatModel(BaseModel):
    row: int


class Pair(NamedTuple):
    seat: Seat


class Order(TypedDict):
    seat: Seat
    note: NotRequired[str]


def keeper(annotation):
    class Keeper(StateMachine):
        kept: list[annotation]

        @command
        def keep(self, value: annotation) -> None:
            self.kept.append(value)

    return Keeper


@pytest.mark.parametrize(
    ("annotation", "given", "expected"),
    [
        (deque[Seat], deque([{"row": 1}], 5), deque([Seat(1)], 5)),
        (Seat, SeatModel(row=1), Seat(1)),
        (SeatModel, OtherSeat(1), SeatModel(row=1)),
        (Pair, Pair({"row": 1}), Pair(Seat(1))),
        (Order, {"seat": {"row": 1}}, {"seat": Seat(1)}),
    ],
)
def test_an_argument_gets_the_annotated_type(annotation, given, expected):
    machine, before = keeper(annotation), repr(given)
    members = Members(machine)
    members.call(machine.keep, given)
    assert repr(given) == before
    for member in (members.first, members.first.restarted()):
        assert_same(member.state.kept, [expected])
