"""The benchmarks of local reads run, and judge their figures."""

from pathlib import Path

import pytest

from bench.figures import lease_faults, local_reads
from bench.peers.base import MissingPeerError

pytestmark = pytest.mark.process


def test_a_ratio_compares_the_rates_of_the_same_round() -> None:
    rounds = local_reads.Rounds([10, 20, 100], [60, 80, 500], disturbed=1)
    line = rounds.line("get", 5)
    assert line.measured.startswith("5 times (4-6, n=3)")
    assert "a lease was missing" in line.measured
    assert (line.met, rounds.line("get", 6).met) == (True, False)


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
    assert [row[0] for row in table[1:-1]] == [row.title for row in local_reads.ROWS.values()]


@pytest.mark.soak
def test_a_quick_run_has_every_fault_with_leases_and_without(tmp_path: Path) -> None:
    assert len(lease_faults.measure(True, tmp_path).lines) == 10
