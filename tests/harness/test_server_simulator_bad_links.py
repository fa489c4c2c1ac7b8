"""A leader that is of no use gives way on simulated servers, and no other leader does."""

import itertools

import pytest

from harness.invariants import InvariantError
from harness.server_simulator.bad_links import SITUATIONS, simulate_bad_links
from rafthttp.member import succession
from rafthttp.member.links.watch import LinkWatch

pytestmark = [pytest.mark.slow, pytest.mark.interpreted]


@pytest.mark.wide
@pytest.mark.parametrize("situation", SITUATIONS)
def test_writes_resume_after_no_more_elections_than_needed(situation):
    assert simulate_bad_links(1, situation) > 0


@pytest.mark.soak
@pytest.mark.parametrize(("situation", "seed"), list(itertools.product(SITUATIONS, range(6))))
def test_writes_resume_with_further_seeds(situation, seed):
    assert simulate_bad_links(seed, situation) > 0


@pytest.mark.mutant
@pytest.mark.parametrize(
    ("owner", "name", "bug", "situation", "check"),
    [
        (LinkWatch, "_find_uncalling", lambda _: [], "proxy stops", "writes resume"),
        (succession, "fall_silent", lambda *_: None, "large packets are lost", "writes resume"),
        (succession, "is_busy", lambda _: False, "overload", "elections"),
        (succession, "leads_last", lambda _: False, "one leads last", "leads last"),
        (
            LinkWatch,
            "_find_successors",
            lambda _, all_: all_,
            "all lose large packets",
            "elections",
        ),
    ],
)
def test_a_planted_bug_is_found(monkeypatch, owner, name, bug, situation, check):
    monkeypatch.setattr(owner, name, bug)

    def search():
        for seed in range(5):
            simulate_bad_links(seed, situation)

    with pytest.raises(InvariantError, match=check):
        search()
