"""A task's arguments reach another release unchanged, or not at all."""
# ruff: noqa: PYI024

import time
from collections import namedtuple
from dataclasses import field, make_dataclass
from enum import Enum, Flag
from typing import Annotated

import pytest
from pydantic import Field, create_model

from rafthttp.features.queues.arguments import TaskSignature, write_body
from rafthttp.features.queues.broadcast_values import build_value_reader


def signature(kind):
    def task(value): ...

    task.__annotations__ = {"value": kind}
    return TaskSignature("task", task)


def read(kind, body):
    reader = signature(kind)
    return reader.read(body, reader.method.table)[0]


def model(**fields):
    return create_model("Mail", to=(str, ""), **fields)


def dataclass(**defaults):
    return make_dataclass("Mail", [(k, int, field(default=v)) for k, v in defaults.items()])


NEW_MODEL = model(dry_run=(bool, False))
NEW_CLASS = dataclass(a=0, b=0)
KIND = Enum("Kind", "refund pay")
RIGHTS = Flag("Rights", "read write")
PAIR = namedtuple("Pair", "a b")


@pytest.mark.parametrize("is_declared", [True, False])
@pytest.mark.parametrize(
    ("value", "other", "part"),
    [
        (NEW_MODEL(dry_run=True), model(), "Mail.dry_run"),
        (NEW_CLASS(1, 2), dataclass(a=0), "Mail.b"),
        (NEW_CLASS(1, 2), dataclass(a=0, renamed=0), "Mail.b"),
        (KIND.refund, Enum("Kind", "void refund pay"), "Kind.refund"),
        (RIGHTS.read | RIGHTS.write, Flag("Rights", "all read write"), "Rights.read"),
        (PAIR(1, 2), namedtuple("Pair", "b a"), "Pair.a"),
    ],
)
def test_a_value_that_another_release_would_change_does_not_fit(value, other, part, is_declared):
    own, values = dict[str, list[type(value)]], {"": [value]}
    body = signature(own).write([values], {}) if is_declared else write_body([values], {})
    assert read(own, body) == values
    with pytest.raises(TypeError, match=f"lacks {part}, or has changed it"):
        read(dict[str, list[other]], body)


@pytest.mark.parametrize(
    ("value", "other", "shown"),
    [
        (NEW_MODEL(to="a"), model(), "Mail(to='a')"),
        (NEW_CLASS(1), dataclass(a=0, c=7), "Mail(a=1, c=7)"),
        (KIND.refund, Enum("Kind", "repay pay void"), "<Kind.repay: 1>"),
        (PAIR(1, 2), namedtuple("Pair", "a b c", defaults=[3]), "Pair(a=1, b=2, c=3)"),
    ],
)
def test_a_change_that_keeps_the_value_fits(value, other, shown):
    assert repr(read(other, signature(type(value)).write([value], {}))) == shown


def test_limits_are_checked_once():
    tight = Annotated[int, Field(le=3)]
    assert read(tight, signature(int).write([9], {})) == 9
    with pytest.raises(TypeError, match="less than or equal to 3"):
        read(tight, write_body([9], {}))
    with pytest.raises(TypeError, match=r"task\(\)"):
        read(str, signature(int).write([9], {}))


def test_a_default_need_not_be_a_value_that_can_be_kept():
    def task(value: int, clock=time.time, *, seen: list[int] = []): ...  # noqa: B006

    own = TaskSignature("task", task)
    assert own.read(own.write([1], {}), own.method.table) == (1, time.time, [])


def test_a_subscriber_of_an_earlier_release_gets_the_fields_that_it_knows():
    body = write_body([NEW_MODEL(to="a", dry_run=True)], {})
    assert build_value_reader(model())(body).to == "a"
