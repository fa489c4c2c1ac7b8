"""What the tests of forks share."""

import pytest

from harness.clocks.idleness import wait_for_idle_threads
from rafthttp.state.replica import child_process


@pytest.fixture
def forks_without_held_locks(monkeypatch):
    """Fork only while the other threads sleep, so that no child stalls by chance (ADR 19).

    A thread that starts, ends or runs SQLite may hold a lock, such as that of `malloc`.
    """
    start = child_process._start

    def start_when_idle(function):
        wait_for_idle_threads()
        return start(function)

    monkeypatch.setattr(child_process, "_start", start_when_idle)
