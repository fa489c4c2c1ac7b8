"""What the JSON has for secrets, keys, shared objects and deep values, and its memory."""

import json
import tracemalloc
from dataclasses import dataclass
from datetime import UTC, datetime
from decimal import Decimal
from typing import Annotated, Any

import pydantic
import pytest

from harness.state.dumps import dumped, followed, member_with
from harness.state.typed_members import Members
from harness.state.value_classes import Link, Pair, Store, User
from rafthttp import StateMachine, command
from rafthttp.admin.dump.snapshot import StoredState
from rafthttp.admin.dump.writer import JsonWriter
from rafthttp.state.values import fields


def shown(value, *, is_raw=True):
    return dumped(member_with(Store, last=value), "last", is_raw=is_raw)["last"]


@pytest.mark.slow
@pytest.mark.parametrize(
    "value",
    [
        pydantic.SecretStr("made-up"),
        pydantic.SecretBytes(b"made-up"),
        pydantic.Secret(["made-up"]),
        [User(token="made-up") for _ in range(20)],
        User(api_key="made-up"),
        {"password": ["made-up"]},
        frozendict(user="ann", password="made-up"),
        {b"Authorization": "made-up"},
        {("ann", "token"): "made-up"},
        {pydantic.SecretStr("made-up"): 1},
        {"redis://ann:made-up@host": 1},
        [("Cookie", "made-up")],
        ["run", "--password", "made-up"],
        pydantic.AnyUrl("https://ann:made-up@example.com"),
        b"password=made-up",
        'sent [("token", "made-up")]',
        "Bearer made-up.made-up",
        "run --token made-up",
    ],
    ids=lambda value: type(value).__name__,
)
def test_a_secret_is_only_shown_on_request(value):
    assert "made-up" in json.dumps(shown(value))
    masked = json.dumps(shown(value, is_raw=False))
    assert "made-up" not in masked
    assert "***" in masked


def test_a_frozendict_is_an_object_and_a_sentinel_is_its_name():
    unset = sentinel("UNSET")

    class Limits(StateMachine):
        limits: frozendict[str, int | unset]

    member = member_with(Limits, limits=frozendict(b=1, a=unset))
    assert dumped(member) == {"limits": {"b": 1, "a": "UNSET"}}


def test_bytes_that_are_no_text_are_masked_if_they_have_a_secret():
    assert shown([b"\xff password=made-up", b"\xff"], is_raw=False) == ["***", {"$base64": "/w=="}]


def test_keys_that_look_the_same_all_stay():
    keys = [1, "1", Decimal(2), "2", "1#2", None, "null", (1, 2), "\ud800", "\ud801"]
    found = shown({key: number for number, key in enumerate(keys)})
    assert list(found)[:8] == ["1", "1#2", "2", "2#2", "1#2#2", "null", "null#2", "[1, 2]"]
    assert list(found.values()) == list(range(len(keys)))


@pytest.mark.slow
def test_keys_stay_distinct_across_pieces_and_behind_masks(monkeypatch):
    monkeypatch.setattr(fields, "_ITEMS_MAX", 1)
    assert dumped(member_with(Store, by_key={1: 0, "1": 1}))["by_key"] == {"1": 0, "1#2": 1}
    member = member_with(Store, last={"a://b:one@c": 0, "a://b:two@c": 1, "a://b:***@c#2": 2})
    assert list(dumped(member, is_raw=False)["last"].values()) == [0, 1, 2]


def test_text_controls_no_terminal_and_stays_the_same_text():
    text = "\x1b[2J\x7f\x9b\u202e\u2028\U000e0001 é😀\n"
    assert shown({text: text}) == {text: text}


def test_an_integer_of_any_size_is_kept():
    assert shown([2**64 - 1, 2**64, 16**4000]) == [2**64 - 1, str(2**64), "0x1" + "0" * 4000]


def test_a_small_shared_object_is_written_in_each_place():
    pair = Link(Pair("ann"))
    found = dumped(member_with(Store, items=[pair], by_key={"ann": [pair]}))
    assert found["items"] == found["by_key"]["ann"] == [{"body": {"body": "ann", "number": 2}}]


def test_each_item_of_a_field_is_whole_also_in_a_cycle(monkeypatch):
    monkeypatch.setattr(fields, "_ITEMS_MAX", 2)
    customer = Link([])
    customer.body += [Link([number, customer]) for number in range(5)]
    found = dumped(member_with(Store, items=list(customer.body)))
    assert [order["body"][0] for order in found["items"]] == list(range(5))
    assert found["items"][1]["body"][1] == {"$see": ["items", 0, "body", 1]}


@pytest.mark.slow
def test_sharing_at_every_level_does_not_multiply_the_output():
    value = []
    for _ in range(60):
        value = [value, value]
    assert len(json.dumps(shown(value))) < 50_000


def depth_of(value):
    if not isinstance(value, dict | list):
        return 0
    return 1 + max(map(depth_of, value.values() if isinstance(value, dict) else value), default=0)


@pytest.mark.slow
def test_a_long_chain_stays_within_the_depth_that_jq_reads():
    links = [Link(None)]
    for _ in range(1500):
        links.append(Link(links[-1]))
    found = dumped(member_with(Store, items=links, by_key={0: links[-1]}), "by_key")
    assert depth_of(found) < 128
    link = found["by_key"]["0"]
    for _ in links:
        link = followed(found, link)["body"]
    assert link is None


class Span:
    """Only its serializer can write it, as it has a set."""

    def __init__(self, numbers):
        self.numbers = set(numbers)

    def __eq__(self, other):
        return self.numbers == other.numbers

    __hash__ = None


class Booking(pydantic.BaseModel):
    days: Annotated[
        Span,
        pydantic.PlainValidator(Span),
        pydantic.PlainSerializer(lambda span: sorted(span.numbers)),
    ]


class Hotel(StateMachine):
    bookings: list[Booking]
    api_key: str = "made-up"


def test_a_custom_type_has_the_json_of_its_serializer_and_counts_as_a_secret():
    member = member_with(Hotel, bookings=[Booking(days=[2, 1])])
    assert dumped(member) == {"bookings": [{"days": [1, 2]}], "api_key": "made-up"}
    assert dumped(member, is_raw=False) == {"bookings": [{"days": "***"}], "api_key": "***"}


@dataclass
class Order:
    customer: str
    price: Decimal
    at: datetime


class Shop(StateMachine):
    orders: dict[int, Order]
    more: dict[Any, Any]

    @command
    def clear(self) -> None:
        self.orders.clear()


class NextShop(Shop):
    notes: list[str]


NOON = datetime(2024, 1, 1, 12, tzinfo=UTC)


def orders(count):
    return {number: Order(f"c{number}", Decimal("1.50"), NOON) for number in range(count)}


@pytest.mark.slow
def test_format_1_is_read_in_pieces_and_with_unusual_values():
    more = {(1, 2): 2**70, "text": "\ud800"} | dict.fromkeys(range(10_001))
    found = dumped(member_with(Shop, 1, orders=orders(1), more=more))
    assert found["orders"] == {"0": {"customer": "c0", "price": "1.50", "at": NOON.isoformat()}}
    assert list(found["more"].items())[:2] == [
        ("[1, 2]", str(2**70)),
        ("text", {"$escaped": "\\ud800"}),
    ]
    assert len(found["more"]) == len(more)


@pytest.mark.slow
def test_a_snapshot_of_a_hold_shows_the_active_fields_once():
    held = Members(Shop, NextShop).members[1]
    held.fsm.is_held = lambda: True
    held.state.notes.append("new")
    held.state.more[1] = 2
    assert b"/notes" in held.snapshot().getvalue()
    assert dumped(held) == {"orders": {}, "more": {"1": 2}}


def peak_bytes(count):
    snapshot = member_with(Shop, orders=orders(count)).snapshot()
    tracemalloc.start()
    try:
        JsonWriter(StoredState(snapshot), len, is_raw=True).write_fields(["orders"])
        return tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()


@pytest.mark.wide
def test_the_memory_does_not_grow_with_the_items_of_a_field(monkeypatch):
    monkeypatch.setattr(fields, "_ITEMS_MAX", 100)
    peak_bytes(1)
    assert peak_bytes(4000) - peak_bytes(1000) < 3000 * 20  # an order needs over 200 bytes
