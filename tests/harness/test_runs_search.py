"""A search of seeds stops as early as it can, is bounded, and hides no failure."""

from collections import Counter
from unittest.mock import Mock, call

import pytest

from harness.invariants import InvariantError
from harness.runs.search import first_failure, run_until_seen


def test_a_search_stops_at_the_seed_with_the_last_missing_event():
    run = Mock(side_effect=[Counter(crash=1, wipe=0), Counter(), Counter(wipe=2)])
    assert run_until_seen(run, ["crash", "wipe"], first=5) == {"wipe": 2}
    assert run.mock_calls == [call(5), call(6), call(7)]


def test_a_search_names_the_events_that_no_seed_has():
    run = Mock(return_value=Counter(crash=1))
    with pytest.raises(AssertionError, match=r"^no seed from 5 to 7 has \['wipe'\]$"):
        run_until_seen(run, ["crash", "wipe"], first=5, tries=3)
    assert run.call_count == 3


def test_a_broken_invariant_ends_the_search_for_an_event():
    run = Mock(side_effect=[InvariantError("lost: a write"), Counter(crash=1)])
    with pytest.raises(InvariantError, match="lost"):
        run_until_seen(run, ["crash"])


@pytest.mark.parametrize(("tries", "found"), [(2, None), (9, (7, "InvariantError: late: a key"))])
def test_only_the_expected_failure_counts(tries, found):
    run = Mock(side_effect=[None, InvariantError("early: a key"), InvariantError("late: a key")])
    assert first_failure(run, "InvariantError: late:", first=5, tries=tries) == found


def test_a_crash_ends_the_search_for_a_failure():
    with pytest.raises(IndexError):
        first_failure(Mock(side_effect=IndexError), "IndexError")
