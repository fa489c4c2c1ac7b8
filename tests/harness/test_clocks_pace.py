"""The pauses of a load grow with its calls, unless a test waits for those."""

from contextlib import nullcontext
from types import SimpleNamespace

import pytest

from harness.clocks import pace as pace_module
from harness.clocks.pace import Pace


@pytest.mark.parametrize(
    ("gives_way", "is_awaited", "expected"),
    [(True, False, [0.03, 0.15, 0.25]), (False, False, [0.03] * 3), (True, True, [0.03] * 3)],
)
def test_the_pauses_after_a_quick_a_slow_and_a_hanging_call(
    monkeypatch, gives_way, is_awaited, expected
):
    durations = [0.001, 0.05, 10]
    elapsed = []
    pauses = []

    def wait(seconds):
        pauses.append(seconds)
        return not durations

    pace = Pace(0.03)
    monkeypatch.setattr(pace_module, "time", SimpleNamespace(monotonic=lambda: sum(elapsed)))
    monkeypatch.setattr(pace._ended, "wait", wait)
    with pace.awaited() if is_awaited else nullcontext():
        pace.repeat(lambda: elapsed.append(durations.pop(0)), gives_way=gives_way)
    assert pauses[1:] == pytest.approx(expected)
