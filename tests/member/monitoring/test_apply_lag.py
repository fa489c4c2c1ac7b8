"""For how long a member is behind its log, and behind the other voters."""

import random
from types import SimpleNamespace

import pytest

from rafthttp.member.monitoring import apply_lag
from rafthttp.member.monitoring.apply_lag import ApplyLag


@pytest.fixture
def member():
    member = SimpleNamespace(index=0, now=0.0)
    member.lag = ApplyLag(lambda: member.index, lambda: member.now)
    return member


def test_a_member_is_behind_since_it_learned_of_the_first_entry_that_it_lacks(member):
    for member.now, index in ((1, 10), (2, 20), (3, 20), (4, 30)):
        member.lag.note_voter("b", index)
    member.now = 10
    seconds = []
    for member.index in (9, 10, 20, 30):
        seconds.append(member.lag.seconds())
    assert seconds == [9, 8, 6, 0]
    assert member.lag.seconds_behind() == {}


def test_a_backlog_is_no_lag_while_the_others_have_it_too(member):
    member.lag.note_commit(5)
    member.lag.note_voter("b", 0)
    member.now = 60
    assert (member.lag.backlog_seconds(), member.lag.seconds()) == (60, 0)
    member.index = 5
    assert member.lag.backlog_seconds() is None


def test_a_voter_that_is_in_the_same_long_command_is_not_ahead(member):
    member.now = 1
    member.lag.note_voter("b", 3, batch_seconds=1)  # it has put the command into a later batch
    member.now = 30
    member.lag.note_voter("b", 3, batch_seconds=30)
    member.now = 31
    member.lag.note_voter("b", 5)
    assert member.lag.seconds_behind() == {"b": 0}


def test_a_later_long_command_does_not_excuse_a_member_that_hangs(member):
    member.lag.note_voter("b", 3)
    member.now = 100
    member.lag.note_voter("b", 8, batch_seconds=30)
    assert member.lag.seconds() == 100


def test_a_member_that_hangs_for_days_needs_no_more_memory(member):
    for member.now in range(5000):
        member.lag.note_voter("b", member.now + 1)
    assert len(member.lag._of_voters["b"]._targets) == apply_lag._TARGETS_MAX
    assert member.lag.seconds() == 4999
    member.index = 4999
    assert member.lag.seconds() > 0


@pytest.mark.parametrize("seed", range(20))
def test_the_lag_is_the_age_of_the_oldest_report_that_is_still_ahead(member, seed):
    rng = random.Random(seed)
    indexes = dict.fromkeys("bcd", 0)
    reports = []
    for member.now in range(60):
        voter = rng.choice(list(indexes))
        indexes[voter] += rng.randrange(6)
        member.index += rng.randrange(2)
        member.lag.note_voter(voter, indexes[voter])
        reports.append((member.now, indexes[voter]))
        ages = [member.now - time for time, index in reports if index > member.index]
        assert member.lag.seconds() == max(ages, default=0)


def test_long_commands_in_a_row_do_not_excuse_a_member_that_hangs(member):
    for member.now in range(70):
        member.lag.note_voter("b", 1 + member.now // 7, batch_seconds=member.now % 7)
    assert member.lag.seconds() == 62


def test_a_report_replaces_the_guess_that_the_others_have_applied_everything(member):
    member.lag.note_voter(None, 5)
    member.now = 3
    assert member.lag.seconds() == 3
    member.lag.note_voter("b", 0)
    assert member.lag.seconds() == 0
