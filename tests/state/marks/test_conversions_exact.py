"""A converter's result is stored as its class would hold it, and its failure can be found."""

from decimal import Decimal
from enum import Enum, IntEnum
from typing import Annotated, Literal

import pydantic
import pytest

from harness.state.converted_shops import ORDER_MAKERS
from harness.state.reviewed_shops import Deployment
from rafthttp import Removed, Was
from rafthttp.features.cluster_state import ClusterState
from rafthttp.state.builtin.versions import EXACT_CONVERSIONS_SINCE

Tidy = Annotated[
    Literal["open", "closed"], Was(str, convert=lambda text: text.strip().lower(), version=2)
]


class OldStatus(Enum):
    OPEN = "open"
    CLOSED = "closed"


class Status(Enum):
    OPEN = "open"
    SOLVED = "solved"


def to_status(old):
    return Status.SOLVED if OldStatus(old) is OldStatus.CLOSED else Status.OPEN


Marked = Annotated[Status, Was(OldStatus, convert=to_status, version=2)]


def model(**fields):
    return pydantic.create_model("Order", __config__={"use_enum_values": True}, **fields)


@pytest.mark.parametrize("make", ORDER_MAKERS.values(), ids=ORDER_MAKERS)
def test_a_text_becomes_a_literal_in_the_state_and_in_tasks(make):
    old = make(str)
    new = make(Tidy)
    shop = Deployment(old)
    for text in ("open", "Closed "):
        shop.store(old(price=text))
        shop.enqueue(old(price=text))

    shop.release(new)

    assert shop.state.values == shop.read_tasks() == [new(price="open"), new(price="closed")]


def test_a_new_task_keeps_a_literal_that_the_converter_does_not_know():
    shop = Deployment(int)
    shop.release(
        Annotated[Literal[10, 20] | None, Was(int, convert={1: 10}.__getitem__, version=2)]
    )
    shop.enqueue(20)

    assert shop.read_tasks() == [20]


@pytest.mark.parametrize(
    ("old", "new", "value", "given"),
    [
        (OldStatus, Marked, "closed", Status.SOLVED),
        (OldStatus | None, Marked | None, "closed", Status.SOLVED),
        (list[OldStatus], list[Marked], ["closed", "open"], [Status.SOLVED, Status.OPEN]),
        (dict[OldStatus, int], dict[Marked, int], {"closed": 1}, {Status.SOLVED: 1}),
        (bool, Annotated[list[Status], Was(bool, convert=lambda _: [*Status])], True, [*Status]),
    ],
    ids=["plain", "optional", "items", "keys", "a whole list"],
)
def test_a_model_with_enum_values_holds_what_pydantic_would(old, new, value, given):
    first = model(status=(old, ...))
    second = model(status=(new, ...))
    shop = Deployment(first)
    shop.store(first(status=value))
    shop.enqueue(first(status=value))

    shop.release(second)

    assert shop.state.values == shop.read_tasks() == [second(status=given)]


def test_that_also_holds_for_a_part_with_a_new_name():
    moved = Annotated[OldStatus | None, Removed(into="state", convert=to_status)]
    first = model(status=(OldStatus | None, None))
    shop = Deployment(first)
    shop.store(first(status="closed"))

    shop.release(model(status=(moved, None), state=(Status | None, None)))

    assert shop.state.values[0].state == "solved"


@pytest.mark.parametrize("validates_default", [False, True])
def test_the_value_of_a_removed_default_member_is_no_write(validates_default):
    old_level = IntEnum("OldLevel", {"LOW": 1, "HIGH": 2})
    level = IntEnum("Level", {"LOW": 1, "NORMAL": 2, "HIGH": 3})
    moved = Annotated[
        old_level, Removed(into="rank", convert=lambda one: level[old_level(one).name])
    ]
    first = model(level=(old_level, ...))
    second = pydantic.create_model(
        "Order",
        __config__={"use_enum_values": True, "validate_default": validates_default},
        level=(moved, old_level.LOW),
        rank=(level, level.LOW),
    )
    shop = Deployment(first)
    shop.enqueue(first(level=old_level.LOW))
    shop.enqueue(first(level=old_level.HIGH))
    shop.release(second)

    for order in [*shop.read_tasks(), second.model_validate_json(second(rank=2).model_dump_json())]:
        shop.store(order)

    assert [order.rank for order in shop.state.values] == [level.LOW, level.HIGH, level.NORMAL]


def test_the_activation_of_an_earlier_version_is_replayed_with_the_member(monkeypatch):
    first = model(status=(OldStatus, ...))
    with monkeypatch.context() as earlier:
        earlier.setattr(ClusterState, "version", EXACT_CONVERSIONS_SINCE - 1)
        shop = Deployment(first)
        shop.store(first(status="closed"))
        marked = Annotated[Status, Was(OldStatus, convert=to_status)]
        shop.members.deploy(shop.make_next(model(status=(marked, ...)), oldest=1))
        shop.members.activate()

    assert shop.members.replayed().state.values[0].status is Status.SOLVED


def to_euros(cents):
    return 100 / Decimal(cents)


@pytest.mark.parametrize("make", ORDER_MAKERS.values(), ids=ORDER_MAKERS)
def test_a_converter_that_raises_is_named_with_its_line_and_the_path_of_the_value(make):
    old = make(int)
    shop = Deployment(dict[str, list[old]])
    shop.store({"bob": [old(price=1)], "ann": [old(price=2), old(price=0)]})
    new = make(Annotated[Decimal, Was(int, convert=to_euros)])

    result = shop.try_release(dict[str, list[new]])

    line = f"in to_euros (test_conversions_exact.py, line {to_euros.__code__.co_firstlineno + 1})"
    price = "['price']" if issubclass(new, dict) else ".price"
    (fault,) = result.faults
    assert fault == (
        f"the conversion of Order.price raised DivisionByZero {line}, for the value at"
        f" values[0][…][1]{price}"
    )
    assert result.details[0].endswith(f"at values[0]['ann'][1]{price}")


def test_a_result_of_another_type_is_named_with_the_converter_and_the_path():
    def to_price(cents):
        return Decimal(cents) if cents else None

    shop = Deployment(int)
    shop.store(1)
    shop.store(0)

    result = shop.try_release(Annotated[Decimal, Was(int, convert=to_price)])

    (fault,) = result.faults
    assert fault == (
        "values has a convert= whose NoneType lacks the new type, in to_price"
        f" (test_conversions_exact.py, line {to_price.__code__.co_firstlineno}), for the value at"
        " values[1]"
    )


def test_in_a_task_the_number_of_the_message_is_the_place():
    shop = Deployment(int)
    shop.enqueue(1)
    number = shop.enqueue(0)

    (fault,) = shop.try_release(Annotated[Decimal, Was(int, convert=to_euros)]).faults

    assert "raised DivisionByZero in to_euros (test_conversions_exact.py, line" in fault
    assert fault.endswith(f"(number {number})")
