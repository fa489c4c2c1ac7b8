"""A limit on idle time hides no busy loop."""

import sys

import pytest

from harness.clocks import idleness
from harness.processes.program import Program


def test_a_process_that_spins_fails_the_wait(monkeypatch):
    monkeypatch.setattr(idleness, "_PROCESSOR_SECONDS_MAX", 0.05)
    with (
        Program([sys.executable, "-c", "while True: pass"]) as process,
        pytest.raises(AssertionError, match="spins"),
    ):
        idleness.idle_seconds_until_exit(process)
