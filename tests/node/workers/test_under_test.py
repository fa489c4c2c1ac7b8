"""What counts as a test runner. `tests/contrib/test_members.py` runs the others."""

import os
import subprocess
import sys
from unittest import mock

from rafthttp.node.workers import under_test


def test_pytest_is_noticed_without_variables_and_is_remembered(monkeypatch):
    monkeypatch.setattr(under_test, "_has_seen_runner", False)
    with mock.patch.dict(os.environ, clear=True):
        assert under_test.is_under_test_runner()
    monkeypatch.setattr(under_test, "_finds_runner", lambda: False)
    assert under_test.is_under_test_runner()


def test_a_program_that_a_test_starts_is_no_test():
    program = (
        "import pytest, runpy, unittest.mock;"
        f"print(runpy.run_path({under_test.__file__!r})['is_under_test_runner']())"
    )
    assert subprocess.check_output([sys.executable, "-c", program, "test"], text=True) == "False\n"
