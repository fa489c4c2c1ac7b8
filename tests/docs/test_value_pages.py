"""The pages about values, repeated calls and releases say what the code does."""

import re
from collections import Counter, OrderedDict, defaultdict, deque
from dataclasses import dataclass, field, make_dataclass
from datetime import datetime, timedelta, tzinfo
from decimal import Decimal
from fractions import Fraction
from ipaddress import ip_network
from pathlib import Path
from typing import Annotated, Any, ClassVar
from uuid import UUID, uuid4
from zoneinfo import ZoneInfo

import pytest
from pydantic import BaseModel, ByteSize, Field, HttpUrl, PositiveInt, SecretStr

from harness.pages import block, run_python
from harness.state.typed_members import Members
from rafthttp import (
    CommandError,
    Node,
    ReplicaFailedError,
    ResultUnavailableError,
    StateMachine,
    command,
)


@dataclass
class Coupon:
    cents: int


@dataclass
class DatedCoupon(Coupon):
    day: int


class PlainCoupon(Coupon):
    pass


class User(BaseModel):
    name: str


class UserWithPassword(User):
    password: str


class OtherZone(tzinfo):
    def utcoffset(self, _):
        return timedelta(hours=1)


def holder(annotation):
    """Return a state machine whose command `put` stores a value of this type, and returns it."""

    class Holder(StateMachine):
        values: list[annotation]

        @command
        def put(self, value: annotation) -> annotation:
            self.values.append(value)
            return value

    return Holder


def kept(annotation, value):
    """Return an argument as a copy has it that was restored from a snapshot."""
    machine = holder(annotation)
    members = Members(machine)
    members.call(machine.put, value)
    return members.first.restarted().state.values[0]


def nested(depth):
    return [nested(depth - 1)] if depth else 0


@pytest.mark.parametrize(
    "value",
    [
        *(2**100, float("nan"), 1j, "\ud800", bytearray(b"x"), (1, [2]), OrderedDict(b=1, a=2)),
        *(Counter("aab"), deque([1], 3), defaultdict(list), Decimal("1.50"), Fraction(1, 3)),
        *(UUID(int=1), Path("a"), ip_network("10.0.0.0/8"), re.compile("a", re.IGNORECASE)),
        datetime(2030, 10, 27, 2, 30, fold=1, tzinfo=ZoneInfo("Europe/Berlin")),
        *(HttpUrl("https://a.example/"), ByteSize(5), nested(100)),
    ],
    ids=lambda value: type(value).__name__,
)
def test_a_listed_type_is_kept_inside_any(value):
    found = kept(Any, value)
    assert (type(found), repr(found)) == (type(value), repr(value))


async def test_the_first_example_prints_what_its_comment_shows(capsys):
    code = block("docs/state/values.md", "class Shop")
    await run_python(code)
    assert capsys.readouterr().out == code.rpartition("# ")[2]


def test_only_the_annotated_attribute_of_the_example_is_a_field():
    names = {"StateMachine": StateMachine, "ClassVar": ClassVar, "re": re}
    exec(block("docs/state/values.md", "class Seats"), names)
    assert vars(names["Seats"]()) == {"taken": {}}


def test_a_secret_is_clear_text_in_the_log_and_in_a_snapshot():
    machine = holder(SecretStr)
    members = Members(machine)
    members.call(machine.put, SecretStr("open sesame"))
    assert b"open sesame" in members.log[-1].data
    assert b"open sesame" in members.first.snapshot().read()


@pytest.mark.parametrize(
    ("annotation", "value", "expected"),
    [
        (float, 5, 5.0),
        (Coupon, {"cents": 5}, Coupon(5)),
        (User, {"name": "ann"}, User(name="ann")),
        (UUID, str(UUID(int=1)), UUID(int=1)),
        (Decimal, "1.50", Decimal("1.50")),
    ],
)
def test_an_argument_of_another_type_is_converted(annotation, value, expected):
    assert repr(kept(annotation, value)) == repr(expected)


@pytest.mark.parametrize(
    ("annotation", "value", "expected"),
    [
        (Coupon, PlainCoupon(5), Coupon(5)),
        (Any, Coupon(5), {"cents": 5}),
    ],
)
def test_a_class_that_no_annotation_names_is_lost_with_a_warning(annotation, value, expected):
    with pytest.warns(UserWarning, match="no annotation"):
        assert repr(kept(annotation, value)) == repr(expected)


@pytest.mark.parametrize(
    ("annotation", "value", "message"),
    [
        (Coupon, DatedCoupon(5, 1), "would lose day"),
        (User, UserWithPassword(name="ann", password="x"), "would lose password"),
        (PositiveInt, 0, "greater than 0"),
        (Any, {1}, "a set"),
        (set[int], [], "a set"),
        (Any, object(), "object"),
        (Any, nested, "function"),
        (datetime, datetime(2030, 1, 1, tzinfo=OtherZone()), "OtherZone"),
        (Any, nested(101), "more than 100 levels"),
    ],
)
def test_what_cannot_be_kept_is_refused(annotation, value, message):
    with pytest.raises(TypeError, match=message):
        kept(annotation, value)


class Answers(StateMachine):
    @command
    def text(self, size: int) -> str:
        return "x" * size

    @command
    def refuse(self, size: int) -> None:
        raise ValueError("x" * size)

    @command
    def nest(self, depth: int) -> Any:
        return nested(depth)


async def test_a_repetition_learns_whether_the_command_succeeded():
    async with Node(Answers) as node:
        for _ in range(2):
            assert await node.call_once("a", Answers.text, 16_000) == "x" * 16_000
            with pytest.raises(ValueError, match=r"x{16000}"):
                await node.call_once("b", Answers.refuse, 16_000)
        await node.call_once("c", Answers.text, 17_000)
        with pytest.raises(ResultUnavailableError):
            await node.call_once("c", Answers.text, 17_000)
        with pytest.raises(ValueError, match="x"):
            await node.call_once("d", Answers.refuse, 17_000)
        with pytest.raises(CommandError, match=r"ValueError: .*xxx") as caught:
            await node.call_once("d", Answers.refuse, 17_000)
        assert not isinstance(caught.value, ResultUnavailableError)


def test_a_result_may_be_nested_128_levels_deep():
    members = Members(Answers)
    assert members.call(Answers.nest, 128) == nested(128)
    with pytest.raises(ResultUnavailableError):
        members.call(Answers.nest, 129)


def voucher(*more):
    return make_dataclass("Voucher", [("cents", int), *more])


@pytest.mark.parametrize(
    ("old", "value", "new", "expected"),
    [
        (int, 50, Annotated[int, Field(le=9)], "50"),
        (int, 50, int | str, "50"),
        (Coupon, Coupon(5), voucher(), "Voucher(cents=5)"),
        (Coupon, Coupon(5), voucher(("id", UUID | None, None)), "Voucher(cents=5, id=None)"),
    ],
)
def test_a_release_may_make_this_change(old, value, new, expected):
    machine = holder(old)
    members = Members(machine)
    members.call(machine.put, value)
    for member in (members.replayed(holder(new)), members.first.restarted(holder(new))):
        assert repr(member.state.values[0]) == expected


@pytest.mark.parametrize(
    ("new", "message"),
    [
        (str, "Holder.values has another type"),
        (voucher(("id", UUID, field(default_factory=uuid4))), "needs a default that is constant"),
    ],
)
def test_a_release_may_not_make_this_change(new, message):
    with pytest.raises(ReplicaFailedError, match=message):
        Members(holder(Coupon)).first.restarted(holder(new))
