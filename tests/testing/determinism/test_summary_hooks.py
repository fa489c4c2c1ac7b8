"""The fixture notes the commands of each test, and pytest's hooks print the wrong ones."""

import time
from contextlib import contextmanager
from types import SimpleNamespace

import pytest

from rafthttp import StateMachine, command
from rafthttp.testing.fixtures import raft_in_memory


class Diary(StateMachine):
    times: list[float]

    @command
    def note(self, at: float | None = None) -> None:
        self.times.append(time.time() if at is None else at)


def summary_of(directory, *tests):
    """Run functions as the tests of a session of their own, and return the lines of its summary."""
    plugins = pytest.PytestPluginManager()
    config = SimpleNamespace(
        pluginmanager=plugins, invocation_params=SimpleNamespace(dir=directory)
    )
    for test in tests:
        with contextmanager(raft_in_memory.__wrapped__)(config):
            test()
    lines = []
    reporter = SimpleNamespace(section=lambda *_title, **_colour: None, line=lines.append)
    plugins.hook.pytest_sessionfinish(session=SimpleNamespace(config=config), exitstatus=0)
    plugins.hook.pytest_terminal_summary(terminalreporter=reporter, exitstatus=0, config=config)
    return lines


def pass_the_time_often():
    diary = Diary()
    for _ in range(100):
        diary.note(1.0)


def test_a_command_that_only_got_its_time_as_an_argument_is_not_named(tmp_path):
    assert summary_of(tmp_path, pass_the_time_often) == []


def test_the_many_right_calls_of_one_test_do_not_hide_the_wrong_call_of_the_next(tmp_path):
    (line,) = summary_of(tmp_path, pass_the_time_often, lambda: Diary().note())
    assert "Diary.note uses time.time()" in line
