"""Which members are named for their clocks."""

import pytest

from rafthttp.member.monitoring.clocks import ClockOffset, describe_wrong_clocks


@pytest.mark.parametrize(
    ("others", "expected"),
    [
        ({}, []),
        ({"b": (1, 1), "c": (-1, -1)}, []),
        ({"b": (0, 0), "c": (300, 301)}, ["c is 300 s ahead of that of a"]),
        ({"b": (300, 301), "c": (300, 301)}, ["a is 300 s behind that of b"]),
        ({"b": (-9, -9)}, ["a is 9 s ahead of that of b", "b is 9 s behind that of a"]),
        ({"b": (0, 0), "c": (-60, 0)}, []),
    ],
    ids=["alone", "near", "another", "itself", "no majority", "only a slow answer"],
)
def test_a_clock_is_named_if_it_agrees_with_no_majority(others, expected):
    offsets = {member: ClockOffset(*bounds) for member, bounds in others.items()}
    sentences = describe_wrong_clocks("a", offsets)
    assert list(sentences.values()) == [f"The clock of {text}." for text in expected]
