"""The benchmarks of local reads run, and judge their figures."""

from pathlib import Path

import pytest

from bench.figures import lease_faults, local_reads
from bench.figures.local_reads import Batch, Lookups, Round
from bench.peers import session_loads
from bench.peers.base import MissingPeerError

pytestmark = pytest.mark.usefixtures("real_starts")


@pytest.mark.gate
@pytest.mark.parametrize(("goal", "is_met"), [(4.9, True), (5.1, False), (None, None)])
def test_a_ratio_compares_the_total_times_of_the_same_round(goal, is_met) -> None:
    rounds = [
        Round("get", goal, [Batch(1, 10e-6, 60e-6)], hit_share=1),
        Round("get", goal, [Batch(1, 50e-6, 80e-6), Batch(2, 10e-6, 160e-6)], hit_share=0.9),
        Round("get", goal, [Batch(1, 100e-6, 500e-6)], hit_share=0),
    ]
    line, row = local_reads.summarize(rounds)
    assert line.measured.startswith("5 times (4-6, n=3)")
    assert line.met is is_met
    assert row == ["get", "90 %", "20", "80", "5.00"]


@pytest.mark.gate
def test_a_read_that_bypasses_shared_memory_is_no_hit_and_a_second_look_counts() -> None:
    before = Lookups(hits=100, misses=10)
    assert Lookups(105, 10).share_since(before, reads=10) == 0.5
    assert Lookups(115, 15).share_since(before, reads=10) == 0.75


@pytest.mark.gate
def test_a_second_stall_misses_the_goal_even_if_it_is_short() -> None:
    longest, stalls = lease_faults.stall_lines("killed", [[100, 2], [90, 2, 80]], has_goal=True)
    assert (longest.measured, longest.met) == ("100 / 90 ms", True)
    assert (stalls.measured, stalls.met) == ("1 / 2", False)


@pytest.mark.soak
def test_a_quick_run_has_every_row(tmp_path: Path) -> None:
    try:
        table = local_reads.measure(True, tmp_path).table
    except MissingPeerError as error:
        pytest.skip(str(error))
    loads = (
        *session_loads.SESSION_LOADS,
        *session_loads.FRAMEWORK_LOADS,
        session_loads.AFTER_RESTART,
        session_loads.WRITES,
    )
    titles = {row[0] for row in table}
    assert titles >= {load.title for load in loads}
    assert sum("ms apart" in title for title in titles) == len(session_loads.DISTANT_LOADS)
    assert "a quiet host, one read every second" in titles


@pytest.mark.soak
def test_a_quick_run_has_every_fault_with_leases_and_without(tmp_path: Path) -> None:
    assert len(lease_faults.measure(True, tmp_path).lines) == 10
