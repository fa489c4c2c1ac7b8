"""No step of a snapshot grows with the state, and the size of the steps changes no result."""

import gc
import io
import json
import random
import sys
import tracemalloc
from collections import OrderedDict, defaultdict, deque
from dataclasses import dataclass
from decimal import Decimal
from itertools import pairwise
from typing import Any

import pytest
from pydantic import BaseModel

from harness.processes.program import Program
from harness.state.portraits import assert_same
from harness.state.typed_members import Members
from harness.state.value_classes import Link, Store
from harness.state.value_samples import MAKERS, SHAPES, made_from
from rafthttp import StateMachine
from rafthttp.state.values import large_trees
from rafthttp.state.values.fields import FieldReader, FieldWriter
from rafthttp.support import object_graphs, steps
from tools.pythons import ROOT


def set_steps(monkeypatch, values, run_bytes):
    monkeypatch.setattr(steps, "VALUES_MAX", values)
    monkeypatch.setattr(steps, "has_other_threads", lambda: True)
    monkeypatch.setattr(large_trees, "_RUN_BYTES", run_bytes)
    monkeypatch.setattr(large_trees, "_JOINED_BYTES_MAX", run_bytes * 4)


def random_rows(rng):
    """Return enough values for columns, of few classes. Some are shared or refer to the list."""
    names = rng.sample(list(MAKERS), rng.choice([1, 1, 2, 3]))
    names = [name for name in names if name not in SHAPES] or [rng.choice(names)]
    count = 2 if names[0] in SHAPES else rng.choice([16, 17, 24])
    rows = [made_from([(rng.choice(names), rng.randrange(99))])[0] for _ in range(count)]
    wrap = rng.choice([None, None, Link, lambda one: [one], lambda one: (one, 1), lambda x: {1: x}])
    rows = rows if wrap is None else list(map(wrap, rows))
    return rows + rng.choice([[], [], [rows[3 % count]], [Link(rows)]])


@pytest.mark.parametrize(
    "seed", [*range(6), *(pytest.param(one, marks=pytest.mark.wide) for one in range(6, 24))]
)
def test_tiny_steps_give_the_same_snapshot_and_the_same_state(monkeypatch, seed):
    rng, member = random.Random(seed), Members(Store).first
    rows, state = random_rows(rng), member.state
    state.last = Link(rng.choice([list, tuple, deque])(random_rows(rng)))
    state.by_key = {"rows": rows, "index": OrderedDict(enumerate(rows[rng.choice([0, 9, 99]) :]))}
    state.items = [dict(enumerate(random_rows(rng))), dict.fromkeys(map(Link, range(20)))]
    set_steps(monkeypatch, 1 << 30, 1 << 30)
    expected = member.snapshot().getvalue()
    set_steps(monkeypatch, rng.choice([2, 3, 8]), rng.choice([32, 200]))
    assert member.snapshot().getvalue() == expected
    restored = member.restarted().state
    assert_same(*([one.last, one.by_key, one.items] for one in (restored, state)))


@dataclass
class Row:
    body: Any


class Model(BaseModel):
    body: Any


class Nested(StateMachine):
    named: Row | Model | None = None
    field: Any = None


def texts(count):
    return [f"text {number}" for number in range(count)]


def branches(count):
    return Row(f"leaf {count}") if count < 5 else [branches(count // 5) for _ in range(5)]


def indexed(rows):
    return [rows, dict(enumerate(rows))]


SIZE = 2000
LARGE = {
    "tenants": lambda: {n: {key: Row(key + "!") for key in texts(SIZE // 2)} for n in range(2)},
    "a model with models": lambda: Model(body=[Model(body=one) for one in texts(SIZE)]),
    "lists": lambda: [texts(SIZE // 20) for _ in range(20)],
    "short deques": lambda: [deque(texts(10)) for _ in range(SIZE // 10)],
    "a deque": lambda: Row(deque(texts(SIZE))),
    "a defaultdict": lambda: Row(defaultdict(list, {one: [one + "!"] for one in texts(SIZE)})),
    "tuples": lambda: Row(tuple(enumerate(texts(SIZE)))),
    "decimals": lambda: Row(list(map(Decimal, range(SIZE)))),
    "mixed classes": lambda: Row([one for text in texts(SIZE) for one in (text, Row(text + "!"))]),
    "long texts": lambda: Row([one * 10 for one in texts(SIZE)]),
    "branches": lambda: branches(SIZE * 2),
    "shared rows": lambda: indexed(list(map(Row, texts(SIZE)))),
}


def measure_steps(monkeypatch, name):
    member = Members(Nested).first
    member.state.field = LARGE[name]()
    table = member.fsm.rules.of[""].table
    pieces = list(map(large_trees.pack, FieldWriter(table).capture(member.state.field, None)))
    reader = FieldReader(table)
    # The objects in memory are counted at each pause.
    blocks, sizes = [], []

    def pack(tree, pack=large_trees.pack):
        data = pack(tree)
        sizes.append(0 if type(tree) is bytes else len(data))  # one value is only copied
        return data

    def unpack(data, unpack=large_trees.unpack):
        tree = unpack(data)
        sizes.append(0 if type(tree) is bytes else len(data))
        return tree

    set_steps(monkeypatch, 25, 500)
    monkeypatch.setattr(steps, "_pause", lambda: blocks.append(sys.getallocatedblocks()))
    monkeypatch.setattr(large_trees, "pack", pack)
    monkeypatch.setattr(large_trees, "unpack", unpack)
    gc.disable()
    try:
        steps._pause()
        captured = member.fsm.snapshot()
        captured.persist(io.BytesIO())
        captured.release()
        restored = [reader.read(data, list) for data in pieces]
        reader.close()
        del reader
        object_graphs.free(restored)
        steps._pause()
    finally:
        gc.enable()
    return blocks, sizes


def print_measured_steps():
    measured = {}
    for name in LARGE:
        print(name, file=sys.stderr)  # pytest shows it on a failure
        with pytest.MonkeyPatch.context() as monkeypatch:
            measured[name] = measure_steps(monkeypatch, name)
    print(json.dumps(measured))


@pytest.fixture(scope="module")
def measured_steps():
    """Measures in a new process: each count walks all memory, and pytest has a lot of it."""
    command = [sys.executable, "-W", "error", "-m", __name__]
    return json.loads(Program.check_output(command, cwd=ROOT))


@pytest.mark.wide
@pytest.mark.parametrize("name", LARGE)
def test_no_step_makes_frees_packs_or_unpacks_much_of_a_nested_field(measured_steps, name):
    blocks, sizes = measured_steps[name]
    assert max(blocks) - min(blocks) > SIZE
    assert max(abs(after - before) for before, after in pairwise(blocks)) < SIZE // 3
    assert 0 < max(sizes) <= 600


@pytest.mark.slow
@pytest.mark.parametrize("length", [5000, 50_000])
@pytest.mark.parametrize(
    "nest",
    [
        lambda pages: {"site": Row(dict(enumerate(pages)))},
        lambda pages: [Model(body=page.decode()) for page in pages],
        lambda pages: Row([deque([page]) for page in pages]),
        lambda pages: Row([Decimal(1), *pages]),
    ],
    ids=["nested", "columns", "rows", "leaves"],
)
def test_a_snapshot_holds_no_copy_of_the_texts(tmp_path, nest, length):
    size_bytes = 2_000_000
    member = Members(Nested).first
    member.state.field = nest([b"%*d" % (length, page) for page in range(size_bytes // length)])
    with (tmp_path / "snapshot").open("wb") as sink:
        tracemalloc.start()
        try:
            member.fsm.snapshot().persist(sink)
            _, peak_bytes = tracemalloc.get_traced_memory()
        finally:
            tracemalloc.stop()
        assert sink.tell() > size_bytes
    assert peak_bytes < size_bytes / 2


@pytest.mark.slow
def test_checking_a_large_piece_starts_no_collections(request):
    thresholds = gc.get_threshold()
    request.addfinalizer(lambda: gc.set_threshold(*thresholds))
    gc.set_threshold(700)  # tests/conftest.py has raised it
    table = Members(Nested).first.fsm.rules.of[""].table
    writer = FieldWriter(table)
    (piece,) = writer.capture(Row([Row([one]) for one in texts(10_000)]), None)
    data, reader = large_trees.pack(piece), FieldReader(table, writer.referred)
    before = sum(one["collections"] for one in gc.get_stats())
    reader.read(data, list)
    # One may be due before it, and one after it.
    assert sum(one["collections"] for one in gc.get_stats()) - before <= 2


if __name__ == "__main__":
    print_measured_steps()
