"""A value that waits through releases is converted once by each, or a trial names its mark."""

import re

import pytest

from harness.state.pairs.retypings import RETYPINGS
from harness.state.pairs.wait_oracle import judge_wait
from harness.state.pairs.waits import PLACES, WAITS, Wait

SEED = 1
WIDE_PARTS = 16


def has_both_types(wait):
    """Return whether an old value looks converted, although its converter would change it."""
    if wait.retyping in ("shift an enum", "renumber an enum"):
        return wait.holder == "model with enum values" and wait.value == 1
    looks_new = wait.retyping in ("shift literals", "a union to its part in another unit")
    return looks_new and wait.value == 1


def misses_a_converter(wait):
    """Return whether a value is read only after a release has deleted its mark."""
    return wait.releases != "one" and wait.place != "state"


ONLY_WARNED = [
    (has_both_types, Wait("state", "dataclass", "shift literals", value=1, is_paused=False)),
    (has_both_types, Wait("state", "no class", "a union to its part in another unit", value=1)),
    (
        has_both_types,
        Wait("task from a Client", "attrs", "shift literals", value=1, is_paused=False),
    ),
    (has_both_types, Wait("dead letter", "named tuple", "shift literals", value=1)),
    (has_both_types, Wait("broadcast", "struct", "shift literals", value=1)),
    (has_both_types, Wait("remembered result", "dataclass", "shift literals", value=1)),
    (
        misses_a_converter,
        Wait("task from a command", "dataclass", "int to Decimal", releases="then to bytes"),
    ),
    (
        misses_a_converter,
        Wait("task from a Client", "no class", "int to Decimal", releases="then to a related type"),
    ),
]
"""The cells whose value may be wrong after a mere warning: a test for their kind, and one of it."""

REFUSED = [
    Wait("state", "dataclass", "shift literals", value=1),
    Wait("state", "model with enum values", "renumber an enum", value=1),
    Wait("task from a command", "no class", "shift literals", value=1),
    Wait(
        "task from a view",
        "pydantic model",
        "int to Decimal",
        releases="then to bytes",
        has_annotations=True,
    ),
]

RIGHT = [
    Wait("state", "model with enum values", "str to enum"),
    Wait("state", "typed dictionary", "str to Literal", "list"),
    Wait("task from a view", "dataclass", "rename an enum value"),
    Wait("task from a view", "dataclass", "shift literals", sender="last"),
    Wait("task from a Client", "only the parameter", "renumber an enum", value=1),
    Wait("task from a command", "attrs", "int to an equal Decimal", releases="then to bytes"),
    Wait("dead letter", "pydantic model", "shift an enum", "keys", value=1),
    Wait("broadcast", "struct", "shift an enum", value=1),
    Wait("remembered result", "named tuple", "a value to None"),
]

UNNAMED_RESULTS = [
    Wait("remembered result", "no mark", "int to Decimal"),
    Wait("remembered result", "no mark", "date to datetime"),
]
"""A result whose annotation stays as it is keeps its earlier unit, or its lack of a time zone."""


def hides_its_age(wait):
    """Return whether a broadcast from two releases ago has a type that the subscriber's mark has.

    No trial sees a broadcast, and it has no version. So nothing can name the mark of such a value.
    """
    if wait.place != "broadcast" or wait.releases == "one":
        return False
    return wait.releases == "then to a related type" or has_both_types(wait)


UNNOTICED = [
    Wait("broadcast", "dataclass", "int to Decimal", releases="then to a related type"),
    Wait(
        "broadcast",
        "only the parameter",
        "a union to its part in another unit",
        value=1,
        releases="then to bytes",
    ),
]
"""One cell for each way in which a broadcast `hides_its_age`."""


def select_reviewed(waits):
    return [wait for wait in waits if not hides_its_age(wait)]


def is_refused_by_its_subscriber(wait, outcome):
    """Return whether a subscriber skips a member that its enums lack, and names the mark."""
    named = re.search(r"It may be from before an earlier change of ([\w.]+)", outcome.difference)
    return wait.place == "broadcast" and bool(named and re.match(wait.mark, f"{named[1]} "))


def is_unavailable(wait, outcome):
    """Return whether a caller learns that two changes have passed its remembered result."""
    is_late_result = wait.place == "remembered result" and wait.releases != "one"
    error = "the reader gets ResultUnavailableError"
    return is_late_result and outcome.difference.startswith(error)


def is_acceptable(wait, outcome):
    if is_unavailable(wait, outcome) or is_refused_by_its_subscriber(wait, outcome):
        return True
    if outcome.is_right or (wait.holder == "no mark" and not outcome.refusal):
        return True
    is_listed = any(is_of_kind(wait) for is_of_kind, _ in ONLY_WARNED)
    return outcome.names(wait.mark) and (bool(outcome.refusal) or is_listed)


@pytest.mark.slow
@pytest.mark.parametrize("wait", select_reviewed(WAITS.sample(SEED, 16)), ids=str)
def test_a_value_is_right_or_its_mark_is_refused_or_warned_of(wait):
    outcome = judge_wait(wait)

    assert is_acceptable(wait, outcome), outcome


@pytest.mark.wide
@pytest.mark.parametrize("part", range(WIDE_PARTS))
def test_all_pairs_of_choices_are_right_or_refused_or_warned_of(part):
    waits = select_reviewed(WAITS.cover(SEED))[part::WIDE_PARTS]
    outcomes = {wait: judge_wait(wait) for wait in waits}

    assert {wait: one for wait, one in outcomes.items() if not is_acceptable(wait, one)} == {}


@pytest.mark.wide
@pytest.mark.parametrize("place", PLACES)
def test_a_value_of_both_types_outside_of_a_class_is_right_or_refused_or_warned_of(place):
    waits = [
        Wait(place, holder, name, value=1)
        for holder in ("no class", "only the parameter")
        for name, retyping in RETYPINGS.items()
        if retyping.relation != "distinct"
    ]
    outcomes = {wait: judge_wait(wait) for wait in waits if wait.is_possible()}

    assert {wait: one for wait, one in outcomes.items() if not is_acceptable(wait, one)} == {}


@pytest.mark.slow
@pytest.mark.parametrize("wait", RIGHT, ids=str)
def test_a_value_whose_type_or_message_shows_its_age_is_right(wait):
    outcome = judge_wait(wait)

    assert outcome.is_right, outcome


@pytest.mark.slow
@pytest.mark.parametrize("wait", REFUSED, ids=str)
def test_a_value_that_is_certainly_wrong_fails_the_trial(wait):
    outcome = judge_wait(wait)

    assert outcome.refusal.startswith("the trial"), outcome
    assert outcome.names(wait.mark)


@pytest.mark.slow
@pytest.mark.parametrize(("is_of_kind", "wait"), ONLY_WARNED, ids=[str(w) for _, w in ONLY_WARNED])
def test_a_listed_cell_is_only_warned_of(is_of_kind, wait):
    outcome = judge_wait(wait)

    assert is_of_kind(wait)
    assert outcome.difference, outcome
    assert outcome.names(wait.mark), outcome


@pytest.mark.slow
@pytest.mark.parametrize("wait", UNNAMED_RESULTS, ids=str)
def test_a_result_that_no_mark_names_stays_as_it_was(wait):
    outcome = judge_wait(wait)

    assert outcome.difference.startswith(("the reader gets 450,", "the reader gets datetime.date("))
    assert outcome.warnings == ()


@pytest.mark.slow
@pytest.mark.parametrize("wait", UNNOTICED, ids=str)
def test_a_broadcast_that_hides_its_age_is_misread_without_a_warning(wait):
    outcome = judge_wait(wait)

    assert hides_its_age(wait)
    assert outcome.difference
    assert not outcome.names(wait.mark)
