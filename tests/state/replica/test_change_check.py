"""`ChangeCheck` reports what a call has in fact changed, and nothing else, with bounded work."""

import threading
from collections import Counter, OrderedDict, defaultdict, deque
from dataclasses import dataclass, field
from datetime import UTC, datetime
from decimal import Decimal
from enum import Enum
from functools import cached_property, partial
from typing import Any
from uuid import UUID, uuid4

import attrs
import msgspec
import pytest
from pydantic import BaseModel, HttpUrl, SecretStr

from rafthttp import StateMachine, command, query
from rafthttp.kv.state import KeyValues
from rafthttp.state.replica import change_check
from rafthttp.state.replica.change_check import ChangeCheck


class Status(Enum):
    OPEN = 1
    PAID = 2


class Order(BaseModel):
    items: list[str] = []
    note: str = ""
    status: Status = Status.OPEN
    link: HttpUrl = HttpUrl("https://example.com/")
    token: SecretStr = SecretStr("a")

    @cached_property
    def count(self) -> int:
        return len(self.items)


@dataclass
class Account:
    id: UUID = field(default_factory=uuid4)
    balance: Decimal = Decimal(100)


@attrs.define
class Shelf:
    rows: list[list[int]]


class Point(msgspec.Struct):
    x: float = 5


class Shop(StateMachine):
    value: Any = None
    other: int = 0
    classes: list[Order | Account | Shelf | Point]

    @command
    def change(self) -> None: ...

    @command
    def fill(self) -> None: ...

    @query
    def look(self) -> None: ...

    @query(trusted=True)
    def look_trusted(self) -> None: ...


class Checked:
    """A shop whose methods run the given functions with its field `value`."""

    def __init__(self, value):
        self.shop, self.findings = Shop(), []
        self.shop.value = value
        self.check = ChangeCheck(self.findings.append, is_limited=True)

    def command(self, use, name="change"):
        method = self.shop._definition.by_function[name]
        self.check.run_command(self.shop, method, partial(use, self.shop.value), lambda: False)

    def raising_command(self, use):
        def use_and_raise(value):
            use(value)
            raise PermissionError

        with pytest.raises(PermissionError):
            self.command(use_and_raise)
        return self.findings

    def query(self, use, name="look"):
        self.check.run_query(self.shop, name, partial(use, self.shop.value))
        return self.findings


def setting(name, *values):
    return lambda value: [setattr(value, name, new) for new in values]


def with_cycle():
    value = [1]
    value.append(value)
    return value


CHANGES = {
    "item": (lambda: {"tea": 5}, lambda stock: stock.update(tea=4)),
    "key": (lambda: {"tea": 5}, lambda stock: stock.update(jam=stock.pop("tea"))),
    "order of a list": (lambda: [2, 1], list.sort),
    "order of an OrderedDict": (lambda: OrderedDict(a=1, b=2), lambda it: it.move_to_end("a")),
    "full deque": (lambda: deque([1], maxlen=1), lambda recent: recent.append(2)),
    "Counter": (Counter, lambda sales: sales.update(["tea"])),
    "bytearray": (lambda: bytearray(b"ab"), bytearray.reverse),
    "defaultdict": (lambda: defaultdict(list), lambda carts: carts["ann"].append("tea")),
    "model": (lambda: {"ann": Order()}, lambda orders: orders["ann"].items.append("tea")),
    "enum": (Order, setting("status", Status.PAID)),
    "dataclass": (Account, setting("balance", Decimal(99))),
    "attrs": (lambda: Shelf([[1]]), lambda shelf: shelf.rows[0].append(2)),
    "struct": (Point, setting("x", None)),
    "tuple": (lambda: ([],), lambda pair: pair[0].append(1)),
    "time": (lambda: [datetime(2030, 1, 1, tzinfo=UTC)], lambda it: it.append(it.pop().date())),
    "cycle": (with_cycle, list.reverse),
}


@pytest.mark.parametrize("run", [Checked.raising_command, Checked.query])
@pytest.mark.parametrize("name", CHANGES)
def test_a_change_is_reported_with_its_field(run, name):
    make, change = CHANGES[name]
    assert run(Checked(make()), lambda _: None) == []
    (finding,) = run(Checked(make()), change)
    assert " self.value. " in finding


NO_CHANGES = {
    "cached property": (Order, lambda order: order.count),
    "put back": (Order, setting("note", "paid", "")),
    "5.0 for 5": (Point, setting("x", 4.5, 5.0)),
    "100.00 for 100": (Account, setting("balance", Decimal("97.50"), Decimal("100.00"))),
    "another NaN": (lambda: Point(float("nan")), setting("x", float("nan"))),
    "equal copy": (lambda: [Order()], lambda it: it.append(it.pop().model_copy(deep=True))),
    "missing key": (lambda: defaultdict(int), lambda sales: sales["tea"]),
    "missing object": (lambda: defaultdict(Account), lambda accounts: accounts["ann"].balance),
    "what cannot be stored": (lambda: [threading.Lock(), iter([1]), {1}], len),
}


@pytest.mark.parametrize("run", [Checked.raising_command, Checked.query])
@pytest.mark.parametrize("name", NO_CHANGES)
def test_an_equal_value_is_no_change(run, name):
    make, use = NO_CHANGES[name]
    assert run(Checked(make()), use) == []


@pytest.mark.parametrize(
    ("make", "use"),
    [
        (lambda: {"tea": 5, "jam": 1}, lambda stock: stock.update(tea=stock.pop("tea"))),
        (lambda: {"ann": defaultdict(int)}, lambda carts: carts["ann"]["tea"]),
        (lambda: [defaultdict(Account)], lambda banks: banks[0]["ann"]),
    ],
)
def test_the_order_of_keys_and_a_nested_missing_key_count_only_in_a_query(make, use):
    # All copies run a command, and stay equal. A query runs on one.
    assert Checked(make()).raising_command(use) == []
    assert len(Checked(make()).query(use)) == 1


def test_a_command_that_returns_may_change_the_state():
    checked = Checked([])
    checked.command(lambda orders: orders.append("tea"))
    assert (checked.shop.value, checked.findings) == (["tea"], [])


def test_a_command_of_the_library_is_not_judged():
    store, findings = KeyValues(), []

    def put_and_raise():
        store.put("tea", b"green")
        raise PermissionError

    with pytest.raises(PermissionError):
        ChangeCheck(findings.append, is_limited=True).run_command(
            store, store._definition.by_function["put"], put_and_raise, lambda: True
        )
    assert findings == []


def test_an_exception_that_takes_no_attributes_passes_through():
    @dataclass(frozen=True)
    class SoldOutError(Exception):
        item: str

    def refuse(_):
        raise SoldOutError("tea")

    for run in (Checked.command, Checked.query):
        with pytest.raises(SoldOutError):
            run(Checked([]), refuse)


@pytest.mark.parametrize("other", ["command", "trusted query"])
def test_a_query_is_not_blamed_for_what_another_thread_does_meanwhile(other):
    checked = Checked([])

    def change():
        if other == "command":
            checked.shop.change()
            checked.shop.value.append("tea")
        else:
            checked.query(lambda orders: orders.append("tea"), "look_trusted")

    def wait_for_thread(_):
        thread = threading.Thread(target=change)
        thread.start()
        thread.join()

    assert checked.query(wait_for_thread) == []
    assert checked.shop.value == ["tea"]


@pytest.fixture
def recordings(monkeypatch):
    """The work of each recording."""
    works, record = [], change_check.Recording

    def record_and_note(*arguments):
        recording = record(*arguments)
        works.append(recording.work)
        return recording

    monkeypatch.setattr(change_check, "Recording", record_and_note)
    return works


@pytest.mark.slow
@pytest.mark.parametrize("size", [100, 1500, 10_000])
def test_the_work_does_not_grow_with_the_size_times_the_calls(recordings, size):
    checked = Checked([[] for _ in range(size)])
    for _ in range(300):
        checked.command(len)
    # The first budget, one overdraft, and the share of each call.
    assert sum(recordings) <= 400_000 + 100_000 + 300 * 500


def test_a_used_up_budget_hides_no_other_method_no_other_field_and_no_new_length():
    def spent(name):
        checked = Checked(list(range(50_000)))
        for _ in range(10):
            checked.command(len, name)
        return checked

    assert spent("change").raising_command(list.reverse) == []  # the limit
    assert spent("fill").raising_command(list.reverse)
    assert spent("change").raising_command(list.pop)
    checked = spent("change")
    (finding,) = checked.raising_command(lambda _: setattr(checked.shop, "other", 1))
    assert "had changed self.other. " in finding


def test_a_field_that_is_too_large_is_compared_by_its_length():
    assert Checked(list(range(200_000))).query(list.reverse) == []  # the limit
    assert Checked(list(range(200_000))).query(list.pop)
