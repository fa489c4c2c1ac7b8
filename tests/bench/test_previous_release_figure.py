"""The comparison with the previous release favours no version, and marks only a steady loss."""

from itertools import count

from bench.figures.previous_release import PAIRS, judge
from bench.pairs import take_turns

LOSS = ({"rate": 100}, {"rate": 90})
GAIN = ({"rate": 100}, {"rate": 105})


def test_each_version_goes_first_in_every_other_pair():
    turns = count()
    pairs = take_turns([lambda: {"old": next(turns)}, lambda: {"new": next(turns)}], 2)
    assert pairs == [({"old": 0}, {"new": 1}), ({"old": 3}, {"new": 2})]


def test_only_a_loss_in_every_pair_is_marked():
    steady = judge("a load", [LOSS] * PAIRS)
    assert steady.measured.startswith("0.90 x")
    assert steady.met is False
    assert judge("a load", [LOSS] * PAIRS + [GAIN]).met is True


def test_a_single_pair_gets_no_verdict():
    assert judge("a load", [LOSS]).met is None


def test_a_longer_failover_is_a_loss():
    longer = ({"killed_ms": 50}, {"killed_ms": 60})
    shorter = ({"killed_ms": 50}, {"killed_ms": 40})
    assert judge("a kill", [longer] * PAIRS, "killed_ms").met is False
    assert judge("a kill", [shorter] * PAIRS, "killed_ms").met is True


def test_more_processor_time_is_a_loss():
    costlier = ({"processor_us": 500}, {"processor_us": 600})
    judged = judge("a task", [costlier] * PAIRS, "processor_us")
    assert judged.measured.endswith("600 against 500 µs")
    assert judged.met is False
