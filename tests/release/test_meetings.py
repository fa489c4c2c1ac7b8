"""If a member of the previous release meets one of today's, they do not both stop."""

import importlib.util
import itertools
import sys

import msgspec
import pytest

from harness.servers.summaries import list_summaries
from rafthttp.member.membership.ranking import ClusterSummary, why_give_way

pytestmark = pytest.mark.wide


def test_two_sides_never_both_stop(release, monkeypatch):
    path = release.source / "rafthttp/member/membership/ranking.py"
    spec = importlib.util.spec_from_file_location("earlier_ranking", path)
    earlier = importlib.util.module_from_spec(spec)
    monkeypatch.setitem(sys.modules, spec.name, earlier)
    spec.loader.exec_module(earlier)

    def as_read(summary, kind):
        return msgspec.json.decode(msgspec.json.encode(summary), type=kind)

    stops = set()
    for ids in ("xz", "zx"):
        todays = list_summaries(ids[0], "a", ids[1])
        theirs = list_summaries(ids[1], "b", ids[0])
        for own, other in itertools.product(todays, theirs):
            old = as_read(other, earlier.ClusterSummary)
            old_stops = earlier.why_outranked(old, as_read(own, earlier.ClusterSummary))
            stops.add((bool(why_give_way(own, as_read(old, ClusterSummary))), bool(old_stops)))
    assert stops == {(False, False), (False, True), (True, False)}
