"""A leader that falls silent, a new one that waits for its streams, and candidates that yield."""

import re

import pytest

from harness.cores.dialogue import Dialogue
from rafthttp.raft.core.lease import lease_length_ns
from rafthttp.raft.core.ready import CoreConfig

LEASES = "cluster a b c lease=on fast_failover=off\nstart\ntimeout a\n"
NO_ANSWER = ""
CONFIG = CoreConfig(local_id="a")
LEASE_MS = lease_length_ns(CONFIG.heartbeat_timeout_ns, CONFIG.election_timeout_ns) // 10**6


def run(dialogue, commands):
    return "\n".join(dialogue.run(commands))


def test_a_silent_leader_loses_its_lease_before_another_is_elected():
    dialogue = Dialogue()
    run(dialogue, LEASES + "settle\nsleep 200ms\nsettle\nfall-silent a 6s")
    assert "by lease" in run(dialogue, "read a 1")
    assert run(dialogue, f"sleep {LEASE_MS}ms\nread a 2") == NO_ANSWER
    assert "a  follower, term 3" in run(dialogue, "sleep 100ms\nsettle\n" * 40)


def test_a_silent_leader_leads_on_in_its_term_if_nobody_is_elected():
    dialogue = Dialogue()
    run(dialogue, LEASES + "settle\nfall-silent a 6s")
    assert run(dialogue, "sleep 5900ms a") == ""
    assert "a  read 1 at 2" in run(dialogue, "sleep 200ms a\nsettle\nread a 1\nsettle")


def test_a_new_leader_waits_an_election_timeout_longer_for_a_quorum_but_has_no_lease():
    dialogue = Dialogue()
    votes = "deliver a->b pre-vote\ndeliver b->a\nwrite a\ndeliver a->b vote\nwrite b\ndeliver b->a"
    assert "a  leader" in run(dialogue, LEASES + votes)
    output = run(dialogue, "read a 1\nsleep 1400ms a")
    assert "follower" not in output
    assert "read 1 at" not in output
    assert "a  follower" in run(dialogue, "sleep 200ms a")


def test_two_distant_candidates_do_not_split_the_votes():
    dialogue = Dialogue()
    run(dialogue, "cluster a b c\nstart a b\nsleep 2s\nsleep 100ms")
    assert "a  leader, term 2" in run(
        dialogue, "deliver b->a pre-vote\ndeliver a->b pre-vote\nsettle"
    )


def test_a_server_that_leads_last_campaigns_only_after_the_others_have_had_their_time():
    dialogue = Dialogue()
    run(dialogue, "cluster a b c leads_last=c\nstart")
    assert "pre-vote" not in run(dialogue, "sleep 2900ms c")
    assert "c  leader" in run(dialogue, "sleep 2100ms c\nsettle")


@pytest.mark.parametrize(("winner", "others", "waits"), [("b", "a c", True), ("a", "b c", False)])
def test_a_server_that_leads_last_waits_no_more_once_the_missed_leader_has_won_again(
    winner, others, waits
):
    dialogue = Dialogue()
    run(dialogue, "cluster a b c leads_last=c fast_failover=off\nstart\ntimeout a\nsettle")
    assert "pre-vote" not in run(dialogue, "sleep 2100ms c")  # it misses a, and waits
    run(dialogue, "crash a\nstart a\ncrash b\nstart b")
    assert f"{winner}  leader, term 3" in run(dialogue, f"timeout {winner} {others}\nsettle")
    assert ("pre-vote" not in run(dialogue, "sleep 2100ms c")) is waits


FIVE = "cluster a b c d e lease=on fast_failover=off\nstart\ntimeout a\nsettle\n"


def test_a_bystander_of_a_silence_does_not_campaign_and_gives_the_leader_no_lease():
    dialogue = Dialogue()
    run(dialogue, FIVE + "sleep 200ms\nsettle\nfall-silent a 6s b")
    output = run(
        dialogue, "sleep 100ms\nsettle\n" * 9 + "read a 1\n" + "sleep 100ms\nsettle\n" * 40
    )
    assert "read 1 at" not in output
    assert "b  candidate" not in output
    assert re.search("[cde]  leader, term 3", output)
    assert "a  follower, term 3" in output


def test_a_bystander_may_vote_in_the_second_half_of_a_silence():
    dialogue = Dialogue()
    run(dialogue, LEASES + "settle\nfall-silent a 3s b")
    assert "leader, term 3" not in run(dialogue, "sleep 100ms\nsettle\n" * 30)
    assert re.search("[bc]  leader, term 3", run(dialogue, "sleep 100ms\nsettle\n" * 29))
