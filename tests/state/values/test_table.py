"""Stored parts that do not fit a class of this program are refused, and never made to fit."""

from enum import Enum
from typing import NamedTuple

import pytest

from rafthttp.state.values.table import enum_layout, scalar_layout, tuple_layout


class Colour(Enum):
    RED = 1


class Point(NamedTuple):
    x: int


class Name(str):
    __slots__ = ()


def test_a_value_that_an_enum_lacks_is_refused():
    layout = enum_layout(Colour)
    assert layout.build(1) is Colour.RED
    with pytest.raises(LookupError, match="Colour of this program lacks the value 2"):
        layout.build(2)


def test_a_named_tuple_drops_no_item():
    layout = tuple_layout(Point)
    assert layout.build(1) == Point(1)
    with pytest.raises(LookupError, match="Point of this program has only 1 items"):
        layout.build(1, 2)


def test_a_number_does_not_become_a_subclass_of_text():
    layout = scalar_layout(Name)
    assert type(layout.build("5")) is Name
    with pytest.raises(TypeError, match="a Name is no int"):
        layout.build(5)
