"""Large graphs of objects are recognized with bounded work, and freed in steps."""

import sys
import threading
import weakref
from collections import OrderedDict, defaultdict, deque
from types import SimpleNamespace

import pytest

from rafthttp.raft.support import steps
from rafthttp.raft.support.object_graphs import discard, is_large


class Item:
    pass


def items(count):
    return (Item() for _ in range(count))


SHAPES = {
    "list": list,
    "set": set,
    "deque": deque,
    "tuple": tuple,
    "keys": dict.fromkeys,
    "ordered": lambda parts: OrderedDict(enumerate(parts)),
    "nested": lambda parts: {"a": [SimpleNamespace(b=defaultdict(list, enumerate(parts)))]},
    "twice": lambda parts: [dict(enumerate(parts))] * 2,
}


@pytest.mark.parametrize("shape", SHAPES.values(), ids=SHAPES)
def test_the_size_decides_in_any_shape(shape):
    assert not is_large([shape(items(100))])
    assert is_large([shape(items(30_000))])


def test_cycles_long_texts_and_the_program_are_not_large():
    cycle = [Item, sys, items, bytes(2 << 20)]
    cycle.append(cycle)
    assert not is_large([cycle])


def test_the_search_ends_early():
    measured = []

    class Counted:
        def __sizeof__(self):
            measured.append(1)
            return 10_000

    assert is_large([[Counted() for _ in range(5000)]])
    assert len(measured) < 110


@pytest.mark.parametrize("shape", SHAPES.values(), ids=SHAPES)
def test_no_single_step_frees_many_objects(shape, monkeypatch):
    monkeypatch.setattr(steps, "_VALUES_MAX", 10)
    monkeypatch.setattr(steps, "_has_other_threads", lambda: True)
    alive = weakref.WeakSet()
    roots = [shape(alive.add(one) or one for one in items(300))]
    counts, take = [300], steps._take_unshared
    monkeypatch.setattr(
        steps, "_take_unshared", lambda pending: counts.append(len(alive)) or take(pending)
    )
    steps.free(roots)
    assert not alive
    assert max(map(int.__sub__, counts, [*counts[1:], 0])) <= 10


def test_what_a_reader_still_has_stays_whole():
    kept = dict(enumerate(items(5000)))
    roots = [{"kept": kept, "other": list(items(30_000))}]
    threads = []
    freed = weakref.finalize(roots[0]["other"][0], lambda: threads.append(threading.get_ident()))
    discard(roots)
    for thread in threading.enumerate():
        if thread.name == "rafthttp-free":
            thread.join()
    assert not freed.alive
    assert threads != [threading.get_ident()]
    assert len(kept) == 5000
