"""A server that withholds its vote stays out of elections, until it hears a leader."""

import pytest

from harness.cores.dialogue import Dialogue


def cluster(withholding, options=""):
    dialogue = Dialogue()
    dialogue.run(f"cluster a b c {options}\nstart")
    cores = {name: member.core for name, member in dialogue.net.members.items()}
    for name in withholding:
        cores[name].withhold_vote(withholds=True)
    return dialogue, cores


@pytest.mark.parametrize("options", ["", "pre_vote=off"])
def test_it_neither_votes_nor_campaigns_until_the_caller_ends_that(options):
    dialogue, cores = cluster("bc", options)
    dialogue.run("timeout a\nsettle")
    assert cores["a"].leader is None
    cores["c"].withhold_vote(withholds=False)
    dialogue.run("timeout b\nsettle")
    assert cores["b"].leader is None, "a and c would have voted for it"
    dialogue.run("timeout a\nsettle")
    assert cores["b"].leader == "a"


def test_it_votes_again_once_the_others_have_elected_a_leader():
    dialogue, cores = cluster("c")
    dialogue.run("timeout a\nsettle\ncrash a\ntimeout b\nsettle\ntimeout c\nsettle")
    assert cores["b"].leader == cores["c"].leader != "a"
    assert cores["b"].leader is not None
