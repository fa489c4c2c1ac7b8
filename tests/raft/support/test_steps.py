"""A thread that works in steps lets others run, and frees only what nothing else needs."""

import weakref
from collections import OrderedDict, deque

import pytest

from harness.value_classes import Link
from rafthttp.raft.support import steps


@pytest.mark.parametrize("kind", [list, tuple, deque, dict.fromkeys, OrderedDict.fromkeys, set])
def test_what_is_unshared_is_freed_and_nothing_else_changes(monkeypatch, kind):
    monkeypatch.setattr(steps, "_VALUES_MAX", 2)
    monkeypatch.setattr(steps, "_has_other_threads", lambda: True)
    kept, own = kind(map(Link, range(50))), kind(map(Link, range(50)))
    expected, references = list(kept), list(map(weakref.ref, own))
    garbage = [[own, Link(kept), own], kept]
    del own
    steps.free(garbage)
    assert not garbage
    assert list(kept) == expected
    assert not any(reference() for reference in references)


@pytest.mark.parametrize(("threads", "expected"), [(1, 0), (2, 5)])
def test_a_busy_thread_sleeps_in_each_millisecond_unless_it_is_alone(
    monkeypatch, threads, expected
):
    sleeps, now = [], 0.0
    monkeypatch.setattr(steps, "_paused_at", now)
    monkeypatch.setattr(steps, "perf_counter", lambda: now)
    monkeypatch.setattr(steps, "sleep", sleeps.append)
    monkeypatch.setattr(steps.threading, "active_count", lambda: threads)
    for _ in range(10):
        now += 0.0006
        steps.spend(steps._VALUES_MAX)
    assert len(sleeps) == expected
