"""A thread that works in steps lets others run."""

import pytest

from rafthttp.support import steps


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
        steps.spend(steps.VALUES_MAX)
    assert len(sleeps) == expected
