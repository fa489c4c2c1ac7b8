"""The pauses after crashes keep tasks from exhausting the patience of `rafthttp member`."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from rafthttp.host.place.crashes import Crashes
from rafthttp.node.supervision import keeper


def test_the_pause_doubles_and_begins_anew_after_a_quiet_time():
    crashes = Crashes()
    assert crashes.pause_left(0) == 0
    pauses = []
    for now in (0, 200, 400, 600, 800, 1000, 1200, 2200):
        crashes = crashes.with_crash(now)
        pauses.append(crashes.pause_left(now))
    assert pauses == [5, 10, 20, 40, 80, 120, 120, 5]


@pytest.mark.slow
@given(st.lists(st.floats(0, 3) | st.floats(0, 2000), min_size=5, max_size=20))
def test_the_supervisor_never_gives_up_however_early_or_late_tasks_crash(run_times):
    crashes = Crashes()
    now = 0.0
    ends = []
    for seconds in run_times:
        now += crashes.pause_left(now) + seconds
        ends.append(now)
        crashes = crashes.with_crash(now)
    for first, last in zip(ends, ends[keeper._ENDS_MAX - 1 :], strict=False):
        assert last - first > keeper._ENDS_SECONDS
