"""Who gives way when two clusters meet, by their summaries."""

import itertools

import msgspec
import pytest

from harness.servers.summaries import list_summaries, summary
from rafthttp.member.membership.ranking import NOT_YET, ClusterSummary, why_give_way

# The id decides last, so the cluster that must stop has the higher one.
ONE_STOPS = {
    "alone beside several": (summary("z", "a", "abc"), summary("x", "bc", "abc")),
    "without a list, called by several": (summary("z", "a"), summary("x", "bca", "abc")),
    "a founder that has lost its data": (
        summary("z", "a", "a", has_data=False),
        summary("x", "bca", "abc"),
    ),
    "without data": (summary("z", "a", "a", has_data=False), summary("x", "b")),
    "a newcomer beside a founder that has started later": (
        summary("z", "a", "ab"),
        summary("x", "b", "b", serves_since_ns=2),
    ),
    "starts beside one that serves": (
        summary("z", "a", "ab", serves_since_ns=NOT_YET),
        summary("x", "b"),
    ),
    "has lost before, and starts first": (
        summary("z", "a", "ab", has_lost=True),
        summary("x", "b", "ab", serves_since_ns=2),
    ),
    "has lost before, to a cluster that is electing": (
        summary("z", "a", has_lost=True),
        summary("x", "bca", "abc", has_leader=False),
    ),
    "ran alone before a recovery": (
        summary("z", "a"),
        summary("x", "b", "ab", replaces="w", serves_since_ns=2),
    ),
    "the second of two recovered members": (
        summary("z", "a", "abc", replaces="w", at=2, serves_since_ns=2),
        summary("x", "b", "abc", replaces="w"),
    ),
}

BOTH_STAY = {
    "an old host without a majority": (
        summary("x", "a", "abc"),
        summary("z", "bca", "abc", has_leader=False),
    ),
    "a declared single member and the old majority": (
        summary("x", "a", "a"),
        summary("z", "bca", "abc"),
    ),
    "several that list each other": (summary("x", "ab", "abcd"), summary("z", "cd", "abcd")),
    "a recovery beside the majority": (
        summary("x", "bca", "abc"),
        summary("z", "a", "abc", replaces="x"),
    ),
    "the check of a backup": (summary("x", "b", "ab"), summary("z", "a", is_trial=True)),
    "a restored member that waits": (
        summary("x", "b"),
        summary("z", "a", "ab", replaces="w", has_leader=False),
    ),
    "an empty member that is about to join": (
        summary("x", "a", has_data=False, serves_since_ns=2),
        summary("z", "b", "ab", has_data=False),
    ),
}


@pytest.mark.parametrize(("stops", "serves"), ONE_STOPS.values(), ids=ONE_STOPS)
def test_one_member_stops_for_the_other_cluster(stops, serves):
    assert why_give_way(stops, serves) is not None
    assert why_give_way(serves, stops) is None


@pytest.mark.parametrize(("first", "second"), BOTH_STAY.values(), ids=BOTH_STAY)
def test_neither_stops(first, second):
    assert why_give_way(first, second) is None
    assert why_give_way(second, first) is None


def test_two_sides_never_both_stop_and_several_members_never_do():
    pairs = itertools.product(list_summaries("x", "a", "z"), list_summaries("z", "b", "x"))
    stopped = [(own, other) for own, other in pairs if why_give_way(own, other)]
    assert stopped
    assert not any(why_give_way(other, own) or own.has_several for own, other in stopped)


def test_only_a_later_copy_at_one_of_its_addresses_replaces_a_cluster():
    old = summary("z", "bca", "abc", replaces="w", at=2)
    assert summary("x", "a", replaces="z w", at=3).replaces(old)
    assert summary("x", "a", replaces="w", at=3).replaces(old), "the same backup, once more"
    assert not summary("x", "a", replaces="w", at=1).replaces(old)
    assert not summary("x", "d", replaces="z w", at=3).replaces(old)
    assert not summary("x", "a", replaces="unrelated", at=3).replaces(old)


def test_a_summary_cannot_bring_a_line_into_the_log():
    fields = msgspec.to_builtins(summary("x", "a")) | {"id": "n\nERROR"}
    with pytest.raises(msgspec.ValidationError):
        msgspec.convert(fields, ClusterSummary)
