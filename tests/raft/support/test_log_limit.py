"""How often a problem that recurs is logged."""

import logging
import math
import random

import pytest

from harness.clocks.log_limit_clock import stop_log_limit_clock
from rafthttp.raft.support import log_limit
from rafthttp.raft.support.log_limit import BURST_LINES, REMINDER_SECONDS, LogLimit


@pytest.fixture(autouse=True)
def clock(monkeypatch):
    return stop_log_limit_clock(monkeypatch)


@pytest.fixture
def lines(clock):
    """Return a function that notes one cause a second, and returns the seconds of the lines."""

    def run(causes, patience=0.0):
        limit = LogLimit(REMINDER_SECONDS, patience=patience)
        return [clock.now for clock.now, cause in enumerate(causes) if limit.allow(cause=cause)]

    return run


def test_each_kind_of_message_is_logged_ten_times_a_minute(caplog, clock):
    logger = logging.getLogger("limited")
    limit = LogLimit(lines_max=BURST_LINES)
    for clock.now in range(100, 190):
        limit.warn(logger, "Closing the connection from %s.", "a:1")
    limit.warn(logger, "Another problem: %d%%.", 5, level=logging.ERROR)
    usual = "Closing the connection from a:1."
    tenth = f"{usual} (More warnings of this kind are left out for 51 s.)"
    assert caplog.messages == [*[usual] * 9, tenth, *[usual] * 9, tenth, "Another problem: 5%."]
    assert [record.levelname for record in caplog.records[-2:]] == ["WARNING", "ERROR"]
    assert caplog.records[0].funcName == "test_each_kind_of_message_is_logged_ten_times_a_minute"


def test_a_cause_is_logged_once_whatever_it_quotes_and_again_after_ten_minutes(lines):
    assert lines(f'answered 401 (body "request \\"{n}")' for n in range(700)) == [0, 600]


def test_the_first_line_waits_for_the_problem_to_last_and_the_next_for_its_cause(lines):
    assert lines("aaaaabbbbb", 10) == []
    assert lines("aaaaabbbbbb" + "ccc" + "d" * 20, 10) == [10, 24]


def test_a_cause_that_keeps_changing_is_logged_once_a_minute(lines):
    due = lines(random.Random(1).choices("abc", k=3600))
    assert 55 <= len(due) <= 65


def test_an_endless_period_allows_one_line_until_its_key_is_forgotten(clock):
    limit = LogLimit(math.inf)
    assert [limit.allow(key) for key in "aba"] == [True, True, False]
    clock.now = 1e9
    limit.forget("a")
    assert [limit.allow(key) for key in "aba"] == [True, False, False]


def test_a_clock_that_jumps_back_does_not_silence_the_log(clock):
    limit = LogLimit()
    assert [limit.allow() for clock.now in (1e9, 0, 1)] == [True, True, False]


def test_one_key_too_many_displaces_only_the_oldest(monkeypatch):
    monkeypatch.setattr(log_limit, "_KEYS_MAX", 2)
    limit = LogLimit()
    assert [key for key in "abcbca" if limit.allow(key)] == list("abca")


def test_the_key_with_the_longest_silence_is_due_first(clock):
    limit = LogLimit()
    for clock.now, key in enumerate("bac"):
        limit.allow(key)
    clock.now = 61
    assert limit.select_due("abcd") == list("dba")
