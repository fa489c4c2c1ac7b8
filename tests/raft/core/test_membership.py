"""A removed server campaigns until it knows that its removal is committed (S58)."""

from rafthttp.raft.core.membership import ConfigurationHistory
from rafthttp.raft.types import Configuration, Server


def voters(*ids):
    return Configuration(tuple(Server(name, f"{name}:1") for name in ids))


def test_campaigns_end_with_a_committed_removal_and_resume_with_an_addition():
    history = ConfigurationHistory("n1", [(1, voters("n1", "n2")), (5, voters("n2"))], 4)
    assert history.may_campaign
    history.removed_at = 5
    assert not history.may_campaign
    history.append(9, voters("n1", "n2"))
    assert history.may_campaign


def test_an_only_voter_campaigns_despite_a_removal_before_its_recovery():
    history = ConfigurationHistory("n1", [(5, voters("n1"))], 5)
    history.removed_at = 5
    assert history.may_campaign
