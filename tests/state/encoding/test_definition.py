"""How a field without a default begins."""

from collections import defaultdict
from dataclasses import dataclass
from typing import Annotated, NewType

import pytest

from harness.state.typed_members import Members
from rafthttp import StateMachine


@dataclass
class Seat:
    row: int


def test_a_defaultdict_whose_factory_cannot_be_guessed_warns():
    class Hall(StateMachine):
        seats: defaultdict[str, Seat]

    with pytest.warns(UserWarning, match="seats of Hall is a defaultdict without a factory"):
        seats = Members(Hall).first.state.seats
    assert (seats, seats.default_factory) == ({}, None)


@pytest.mark.parametrize(
    "annotation", [Annotated[Seat | None, "note"], NewType("Choice", Seat | None)]
)
def test_a_field_that_may_be_none_begins_as_none(annotation):
    class Hall(StateMachine):
        chosen: annotation

    assert Members(Hall).first.state.chosen is None
