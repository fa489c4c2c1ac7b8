"""When a follower misses a leader that closes no connection."""

import pytest

from harness.cores.dialogue import Dialogue

HEARTBEAT = "frame b from=a term=2 prev=0/0"


def following(options="", commits=True):
    """Return a dialogue in which b has just heard its leader a."""
    dialogue = Dialogue()
    dialogue.run(f"cluster a b c {options}\nstart\ntimeout a\nsettle")
    if commits:
        dialogue.run("sleep 60ms\nsettle")
    return dialogue


def waited_ms(dialogue):
    """Return how long b waits after each of several heartbeats, at most."""
    core = dialogue.net.members["b"].core
    waits = []
    for _ in range(20):  # each new setting draws a new random time
        dialogue.run(f"reload b heartbeat=1s election=1s\n{HEARTBEAT}")
        waits.append((core.deadline_ns - dialogue.net.now_ns) / 1e6)
    assert min(waits) >= 1000, "leases rely on the whole timeout"
    return max(waits)


def test_a_regular_leader_is_missed_right_after_the_timeout():
    dialogue = following()
    dialogue.run(f"sleep 200ms b\n{HEARTBEAT}")
    assert waited_ms(dialogue) <= 1125


def test_a_leader_that_was_silent_lately_gets_the_random_time_for_a_minute():
    dialogue = following()
    dialogue.run(f"sleep 400ms b\n{HEARTBEAT}")
    assert waited_ms(dialogue) > 1500
    dialogue.run(f"sleep 300ms b\n{HEARTBEAT}\n" * 201)
    assert waited_ms(dialogue) <= 1125


def test_a_new_leader_gets_the_random_time_until_it_has_told_of_a_commit():
    assert waited_ms(following(commits=False)) > 1500


def test_a_leader_that_may_be_collecting_garbage_gets_the_random_time():
    dialogue = following()
    dialogue.run("collected 300ms b")
    assert waited_ms(dialogue) > 1700


@pytest.mark.parametrize("options", ["fast_failover=off", "pre_vote=off"])
def test_without_fast_failover_or_pre_votes_nothing_is_early(options):
    dialogue = following(options)
    assert waited_ms(dialogue) > 1500
    core = dialogue.net.members["b"].core
    core.on_leader_vanished("a", dialogue.net.now_ns)
    assert core.leader == "a"


def test_a_vanished_leader_is_replaced_only_when_a_majority_has_found_that():
    dialogue = following()

    def report(at, of="a"):
        member = dialogue.net.members[at]
        member.core.on_leader_vanished(of, dialogue.net.now_ns)
        dialogue.net.settle(member)
        return "\n".join(dialogue.run("settle"))

    assert report("b", of="c") == ""
    assert "c => b refused" in report("b")
    assert "c  leader, term 3" in report("c")
