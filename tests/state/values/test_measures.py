"""Equal values have one measure, whose size is near that of their bytes."""

import random
from array import array
from collections import defaultdict, deque
from dataclasses import dataclass
from datetime import UTC, datetime
from decimal import Decimal
from ipaddress import IPv6Address, IPv6Interface, IPv6Network
from typing import Annotated, Any
from uuid import UUID

import pytest
from pydantic import BaseModel, PlainSerializer, PlainValidator

from harness.state.typed_members import Members
from rafthttp import StateMachine
from rafthttp.state.values.measures import measure
from rafthttp.state.values.reader import load
from rafthttp.state.values.writer import dump


@dataclass
class Part:
    name: str
    inner: Any = None


class Series(BaseModel, arbitrary_types_allowed=True):
    numbers: Annotated[
        array, PlainValidator(lambda items: array("i", items)), PlainSerializer(list)
    ]


class Store(StateMachine):
    values: list[Part | Series]


@pytest.fixture(scope="module")
def table():
    return Members(Store).first.fsm.rules.of[""].compared


MAKERS = {
    "text": lambda number: "é" * (50 + number),
    "lists": lambda number: [1, [number]],
    "dict": lambda number: {"a": number + 0.5},
    "small object": lambda number: Part("", number),
    "object": lambda number: Part("a", (Decimal(number) / 4, UUID(int=number))),
    "time": lambda number: datetime(2026, 1, 1, microsecond=number + 1, tzinfo=UTC),
    "containers": lambda number: deque([bytearray(100 + number), defaultdict(int, a=number + 1)]),
    "custom": lambda number: Series(numbers=range(100 + number)),
}


@pytest.mark.parametrize("name", MAKERS)
def test_the_size_is_a_little_less_than_that_of_the_bytes(table, name):
    values = [MAKERS[name](number) for number in range(20)]
    data = dump(table, values)
    found = measure(table, values)
    assert 0.6 < found.size_bytes / len(data) <= 1
    assert found == measure(table, load(table, data))


@pytest.mark.parametrize("name", MAKERS)
def test_equal_objects_count_as_one_that_is_shared(table, name):
    equal = [MAKERS[name](1) for _ in range(20)]
    shared = [equal[0]] * 20
    assert measure(table, equal) == measure(table, shared)
    assert 20 < measure(table, shared).size_bytes <= len(dump(table, shared))


def test_measures_keep_their_numbers_because_snapshots_have_them(table):
    values = [make(1) for make in MAKERS.values()]
    assert measure(table, values) == (2412058141, 667)
    values.append(Part("cycle", values))
    assert measure(table, values) == (860330079, 690)


@pytest.mark.parametrize(
    ("kind", "end"), [(IPv6Address, ""), (IPv6Interface, "/120"), (IPv6Network, "/128")]
)
def test_an_address_has_one_measure_however_python_writes_it(table, monkeypatch, kind, end):
    value = kind("::ffff:1.2.3.4" + end)
    expected = measure(table, [value])
    assert measure(table, [kind("::ffff:1.2.3.5" + end)]) != expected
    for text in ("::ffff:1.2.3.4", "::ffff:102:304"):
        monkeypatch.setattr(kind, "__str__", lambda _, text=text: text + end)
        assert measure(table, [value]) == expected


def test_a_field_that_only_pydantic_can_write_counts(table):
    assert measure(table, [Series(numbers=[1])]) != measure(table, [Series(numbers=[2])])


def test_reads_of_a_large_defaultdict_do_not_count(table):
    filled = dict.fromkeys(range(1500), 1)
    read = defaultdict(int, {700: 0, -1: 0} | filled)
    assert measure(table, [read]) == measure(table, [defaultdict(int, filled)])
    read[0] = 2
    assert measure(table, [read]) != measure(table, [defaultdict(int, filled)])


def test_the_size_does_not_double_at_each_level_of_shared_objects(table):
    values = []
    for _ in range(90):
        values = [values, values]
    assert measure(table, values).size_bytes == 2 * 90 + 1


@pytest.mark.parametrize("seed", range(30))
def test_a_graph_has_one_measure_whichever_objects_are_shared(table, seed):
    rng = random.Random(seed)
    count = rng.randint(2, 12)
    names = rng.choices(["a", "long" * 9], k=count)
    edges = []
    for number in range(count):
        targets = range(count if seed % 2 else number)  # with and without cycles
        edges.append(rng.choices(targets, k=rng.randint(1, 3)) if targets else [])

    def graph(twins):
        parts = [[Part(name) for _ in range(twins)] for name in names]
        for equal_parts, targets in zip(parts, edges, strict=True):
            for part in equal_parts:
                part.inner = tuple(rng.choice(parts[target]) for target in targets)
        return [parts[-1][0]]

    shared = measure(table, graph(1))
    assert measure(table, graph(3)) == shared
    names[edges[-1][0]] = "other"
    assert measure(table, graph(3)).checksum != shared.checksum
