"""A field goes through the JSON of its own type only if the same value comes back."""

from dataclasses import dataclass
from datetime import UTC, datetime, timedelta, timezone
from typing import Annotated, Any

import pytest
from pydantic import PlainSerializer, PlainValidator, create_model

from rafthttp.state.values.custom import dump_field, load_field


class Word:
    """It has no `__eq__`."""

    def __init__(self, text):
        self.text = text

    def __str__(self):
        return self.text


@dataclass
class Point:
    x: int


def word(write):
    return Annotated[Word, PlainValidator(Word), PlainSerializer(write, return_type=str)]


@pytest.mark.parametrize(
    ("annotation", "value"),
    [
        (dict[str, list[int]], {"b": [1, 2], "a": []}),
        (tuple[int, str], (1, "a")),
        (datetime, datetime(2024, 1, 1, tzinfo=UTC)),
        (word(lambda one: one.text), Word("Text")),
    ],
)
def test_a_value_that_comes_back_is_written(annotation, value):
    model = create_model("Model", it=(annotation, ...))
    assert str(load_field(model, "it", dump_field(model, "it", value))) == str(value)


@pytest.mark.parametrize(
    ("annotation", "value"),
    [
        (Any, (1, 2)),
        (Any, {1: "the key becomes a text"}),
        (list[float], [1]),
        (Point, Point(1)),
        (datetime, datetime(2024, 1, 1, tzinfo=timezone(timedelta(hours=1), "CET"))),
        (word(lambda one: one.text.lower()), Word("Text")),
    ],
)
def test_a_value_that_might_change_is_not_written(annotation, value):
    assert dump_field(create_model("Model", it=(annotation, ...)), "it", value) is None
