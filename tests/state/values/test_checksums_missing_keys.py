"""Copies are compared without the empty entries that reads add to a `defaultdict`."""

import random
from collections import Counter, defaultdict, deque
from datetime import date
from decimal import Decimal
from typing import Any

import pytest

from harness.state.typed_members import Members, whole_checksum
from harness.suite.sizes import some_quick
from rafthttp import StateMachine
from rafthttp.state.replica.comparison import StateDivider, checksum_of
from rafthttp.state.values.checksums import FILLED_MAX


class Store(StateMachine):
    content: Any = None


def compared(content, *, was_format_1=False):
    """Return the samples, the comparison by parts, and the checksum of all entries."""
    members = Members(Store, format_number=1 if was_format_1 else 2)
    if was_format_1:
        members.apply(members.first.fsm.activation())
    member = members.first
    member.state.content, rules = content, member.fsm.rules
    assert rules.is_checked
    divider, parts = StateDivider(rules), []
    while found := divider.next_parts(rules):
        parts.append(checksum_of(rules, found))
    samples = [rules.sample(index, rules) for index in range(4)]
    return samples, parts, whole_checksum(next(iter(rules.of.values())))


ITEMS = {
    int: int,
    float: lambda number: number / 2,
    Decimal: Decimal,
    list: lambda number: [0] * number,
    deque: lambda number: deque([number]),
    Counter: lambda number: Counter(a=number),
}


@pytest.mark.parametrize("count", some_quick([5, 0, 300], every=3))
@pytest.mark.parametrize("factory", ITEMS)
def test_reads_of_missing_keys_make_no_difference_to_the_comparison(factory, count):
    chance, read, plain = random.Random(count), defaultdict(factory), defaultdict(factory)
    read["unknown"]
    for number in range(count):
        read[str(chance.randrange(2 * count))]  # some of them are filled later
        read[str(number)] = plain[str(number)] = ITEMS[factory](1 + number % 7)
    first, second = compared({"stock": read}), compared({"stock": plain})
    assert first[:2] == second[:2]
    assert first[2] != second[2]


@pytest.mark.parametrize("count", some_quick([1, 300, 2 * FILLED_MAX], every=3))
@pytest.mark.parametrize("factory", [int, Decimal, list])
@pytest.mark.parametrize("changed", [0, 2])
def test_another_newest_item_is_found(factory, count, changed):
    def stock(last):
        older = {-number: ITEMS[factory](1) for number in range(count - 1)}
        return defaultdict(factory, {**older, -count: ITEMS[factory](last)})

    assert all(a != b for a, b in zip(compared(stock(1)), compared(stock(changed)), strict=True))


@pytest.mark.slow
def test_the_samples_of_a_large_one_ignore_reads_too():
    plain = defaultdict(int, dict.fromkeys(range(2 * FILLED_MAX), 1))
    read = plain.copy()
    assert not any(read[-number] for number in range(1, 100))
    assert compared(read)[0] == compared(plain)[0]


@pytest.mark.slow
def test_subclasses_count_as_the_plain_values_that_a_snapshot_makes_of_them():
    def days(day, amount):
        stock = defaultdict(Decimal, {day(2026, 1, 9 - n): amount(n) for n in range(3)})
        return compared(stock, was_format_1=True)[:2]

    assert days(type("Day", (date,), {}), type("Amount", (Decimal,), {})) == days(date, Decimal)
