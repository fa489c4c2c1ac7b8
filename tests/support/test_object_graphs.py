"""Large graphs of objects are recognized with bounded work, and freed in steps."""

import sys
import threading
import weakref
from collections import OrderedDict, defaultdict, deque
from types import SimpleNamespace

import pytest

from harness.state.value_classes import Link
from rafthttp.support import object_graphs, steps
from rafthttp.support.object_graphs import discard, free, is_large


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


def test_cycles_many_shorter_texts_and_the_program_are_not_large():
    cycle = [Item, sys, items, *(bytes(100_000) for _ in range(30))]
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
    monkeypatch.setattr(steps, "VALUES_MAX", 10)
    monkeypatch.setattr(steps, "has_other_threads", lambda: True)
    alive = weakref.WeakSet()
    roots = [shape(alive.add(one) or one for one in items(300))]
    counts, take = [300], object_graphs._take_unshared
    monkeypatch.setattr(
        object_graphs, "_take_unshared", lambda pending: counts.append(len(alive)) or take(pending)
    )
    free(roots)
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


@pytest.mark.parametrize("kind", [list, tuple, deque, dict.fromkeys, OrderedDict.fromkeys, set])
def test_what_is_unshared_is_freed_and_nothing_else_changes(monkeypatch, kind):
    monkeypatch.setattr(steps, "VALUES_MAX", 2)
    monkeypatch.setattr(steps, "has_other_threads", lambda: True)
    kept, own = kind(map(Link, range(50))), kind(map(Link, range(50)))
    expected, references = list(kept), list(map(weakref.ref, own))
    garbage = [[own, Link(kept), own], kept]
    del own
    free(garbage)
    assert not garbage
    assert list(kept) == expected
    assert not any(reference() for reference in references)


@pytest.mark.parametrize("text", ["é", b"x", bytearray(1)], ids=["str", "bytes", "bytearray"])
def test_one_very_long_text_is_large(text):
    assert is_large([{"key": [text * (2 << 20)]}])


def test_one_very_long_key_is_large():
    assert is_large([{"x" * (2 << 20): 0}])
