"""How often a lasting problem is logged."""

import random
from types import SimpleNamespace

import pytest

from rafthttp.raft.support import repeats


@pytest.fixture
def lines(monkeypatch):
    """Return a function that notes one text a second, and returns the seconds of the lines."""
    clock = SimpleNamespace(now=0)
    loop = SimpleNamespace(time=lambda: 5000 + clock.now)
    monkeypatch.setattr(repeats, "asyncio", SimpleNamespace(get_running_loop=lambda: loop))

    def run(texts, patience=0.0):
        problem, due = repeats.Repeats(patience), []
        for clock.now, text in enumerate(texts):
            if problem.is_due(text):
                due.append(clock.now)
        return due

    return run


def test_a_cause_is_logged_once_whatever_it_quotes_and_again_after_ten_minutes(lines):
    assert lines(f'answered 401 (body "request \\"{n}")' for n in range(700)) == [0, 600]


def test_the_first_line_waits_for_the_problem_to_last_and_the_next_for_its_cause(lines):
    assert lines("aaaaabbbbb", 10) == []
    assert lines("aaaaabbbbbb" + "ccc" + "d" * 20, 10) == [10, 24]


def test_a_cause_that_keeps_changing_is_logged_once_a_minute(lines):
    due = lines(random.Random(1).choices("abc", k=3600))
    assert 55 <= len(due) <= 65
