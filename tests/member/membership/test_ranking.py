"""Which of two clusters stops, by their summaries."""

import itertools

import msgspec
import pytest

from rafthttp.member.membership.ranking import ClusterSummary, is_earlier_choice, why_outranked
from rafthttp.raft.offline.cluster_id import Replacement


def summary(cluster_id, servers, members="", *, has_data=True, replaces=None, at=1):
    """Describe a cluster by letters for hosts. The first of `servers` is the one that speaks."""
    addresses = tuple(f"{host}:1" for host in servers)
    replacement = Replacement() if replaces is None else Replacement(at, tuple(replaces.split()))
    listed = tuple(f"{host}:1" for host in members)
    return ClusterSummary(cluster_id, "n", addresses[0], addresses, listed, has_data, replacement)


# The id decides last, so the cluster that must stop has the higher one.
@pytest.mark.parametrize(
    ("stops", "serves"),
    [
        (summary("z", "a", "abc"), summary("x", "bc", "abc")),
        (summary("z", "a"), summary("x", "bca", "abc")),
        (summary("z", "a", "a"), summary("x", "b", "ab")),
        (summary("z", "a", has_data=False), summary("x", "b", "ab", has_data=False)),
        (summary("z", "a", "ab", has_data=False), summary("x", "b")),
        (summary("z", "bca", "abc"), summary("x", "a", replaces="z")),
        (summary("z", "bca", "abc"), summary("x", "a", replaces="y z")),
        (summary("z", "bca", replaces="w"), summary("x", "a", replaces="w", at=2)),
        (summary("z", "bc", "abc"), summary("x", "a", "abc", replaces="w")),
    ],
    ids=[
        "alone beside several",
        "without a list, called by several",
        "lists only itself, called by one",
        "without a list or data",
        "without data",
        "recovered since",
        "recovered twice since",
        "the same backup was restored again",
        "lists a restored member that lists it",
    ],
)
def test_one_cluster_stops_for_the_other(stops, serves):
    assert why_outranked(stops, serves) is not None
    assert why_outranked(serves, stops) is None


@pytest.mark.parametrize(
    ("one", "other"),
    [
        (summary("x", "abc", "abc"), summary("z", "d", "abcd", replaces="x")),
        (summary("x", "ab", "abc"), summary("z", "cde", "cde")),
        (summary("z", "abc", "abc"), summary("x", "cde", "cde")),
        (summary("x", "abc", "abc"), summary("z", "cde", "cde", replaces="w")),
    ],
    ids=[
        "a copy at a new address",
        "an outdated list",
        "a host that another cluster has taken over",
        "the same, after an earlier recovery of that cluster",
    ],
)
def test_unrelated_clusters_both_serve_on(one, other):
    assert why_outranked(one, other) is None
    assert why_outranked(other, one) is None


def test_of_two_recoveries_neither_stops_and_only_the_later_one_is_ready():
    first = summary("z", "b", "abc", replaces="w")
    second = summary("x", "a", "abc", replaces="w", at=2)
    assert why_outranked(first, second) is why_outranked(second, first) is None
    assert (is_earlier_choice(first, second), is_earlier_choice(second, first)) == (True, False)


def gives_way(own, other):
    return why_outranked(own, other) is not None or is_earlier_choice(own, other)


def test_of_two_clusters_that_list_each_other_exactly_one_stays_ready():
    kinds = list(itertools.product((False, True), (False, True), (None, "w", "x", "z"), (1, 2)))

    def describe(cluster_id, hosts, has_several, has_data, replaces, at):
        servers = hosts if has_several else hosts[0]
        return summary(cluster_id, servers, "abcd", has_data=has_data, replaces=replaces, at=at)

    for first, second in itertools.product(kinds, kinds):
        one, other = describe("x", "ab", *first), describe("z", "cd", *second)
        assert gives_way(one, other) != gives_way(other, one)


def test_a_summary_cannot_bring_a_line_into_the_log():
    fields = msgspec.to_builtins(summary("x", "a")) | {"id": "n\nERROR"}
    with pytest.raises(msgspec.ValidationError):
        msgspec.convert(fields, ClusterSummary)
