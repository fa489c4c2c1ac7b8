"""A comparison of releases divides the values of neighbouring runs, and marks a missed goal."""

import pytest

from bench.figures.releases import line


def test_the_ratio_is_the_median_of_those_of_the_pairs():
    pairs = [({"start_ms": old}, {"start_ms": new}) for old, new in [(1, 2), (10, 30), (100, 5)]]
    found = line("start", pairs, "start_ms")
    assert found.measured == "2.00 x (0.05-3.00, n=3): 5 against 10 ms"
    assert found.met is None


@pytest.mark.parametrize(("rate", "is_met"), [(90, True), (89, False)])
def test_a_ratio_below_the_goal_is_marked(rate, is_met):
    assert line("commands", [({"rate": 100}, {"rate": rate})], "rate", "≥ 0.9").met is is_met
