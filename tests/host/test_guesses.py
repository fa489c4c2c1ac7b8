"""What counts as a test runner. `tests/contrib/test_members.py` runs the others."""

import os
import sys
from unittest import mock

import pytest

from harness.processes.program import Program
from rafthttp.host.guesses import runners

SUITE = """
import io, unittest
from rafthttp.host.guesses.runners import is_under_test_runner, note_real_member
run = lambda work: unittest.TextTestRunner(io.StringIO()).run(unittest.FunctionTestCase(work))
"""


def output_of(program, *arguments):
    return Program.check_output([sys.executable, "-c", program, *arguments], text=True).split()


def test_pytest_is_noticed_without_variables_and_is_remembered(monkeypatch):
    monkeypatch.setattr(runners, "_is_test", None)
    with mock.patch.dict(os.environ, clear=True):
        runners.note_real_member()
    monkeypatch.setattr(runners, "_finds_runner", lambda: False)
    assert runners.is_under_test_runner()


@pytest.mark.wide
def test_a_program_that_a_test_starts_is_no_test():
    assert output_of(f"import pytest{SUITE}print(is_under_test_runner())", "test") == ["False"]


@pytest.mark.wide
def test_a_suite_counts_only_while_it_runs_and_never_after_a_real_member():
    ask = "print(is_under_test_runner())"
    assert output_of(f"{SUITE}kept = run(int); {ask}; run(lambda: {ask})") == ["False", "True"]
    assert output_of(f"{SUITE}note_real_member(); run(lambda: {ask})") == ["False"]
