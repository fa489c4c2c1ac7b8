"""How a field without a default begins."""

from collections import defaultdict
from dataclasses import dataclass
from typing import Annotated, NewType

import pytest

from harness.state.typed_members import Members
from rafthttp import StateMachine, command, query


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


def test_one_error_names_each_field_and_method_that_is_refused():
    class Shop(StateMachine):
        tags: set[str]
        count: int
        owners: set[int]

        @command
        def tag(self, tags: set[str]) -> None: ...

        @query
        def list_tags(self) -> set[str]: ...

    with pytest.raises(TypeError) as refusal:
        Shop()
    tags, owners, argument, result = str(refusal.value).splitlines()
    assert "the field tags of Shop" in tags
    assert "the field owners of Shop" in owners
    assert "the argument tags of Shop.tag()" in argument
    assert "the result of Shop.list_tags()" in result
