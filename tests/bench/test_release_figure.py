"""The comparison with 0.3 divides the values of neighbouring runs, and marks a missed goal."""

import pytest

from bench.figures.releases import line


@pytest.mark.parametrize(("goal", "is_met"), [("≥ 1", True), ("≤ 1", False), ("", None)])
def test_the_ratio_is_the_median_of_those_of_the_pairs(goal, is_met):
    pairs = [({"start_ms": old}, {"start_ms": new}) for old, new in [(1, 2), (10, 30), (100, 5)]]
    found = line("start", pairs, "start_ms", goal)
    assert found.measured == "2.00 x (0.05-3.00, n=3): 5 against 10 ms"
    assert found.met is is_met
