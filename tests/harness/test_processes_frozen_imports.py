"""A program's first imports are frozen, and its later garbage is collected as usual."""

import os
import shutil
import sys

import pytest

from harness.processes import frozen_imports
from harness.processes.program import Program

pytestmark = pytest.mark.slow

PROGRAM = """
import gc, weakref
{}
from rafthttp import Node
class Cycle: ...
alive = weakref.ref(Cycle)
kept = [[] for _ in range(100_000)]
del Cycle
gc.collect()
assert alive() is None
assert gc.get_threshold()[0] <= 2000
print(gc.get_freeze_count())
"""


@pytest.mark.parametrize(
    ("variables", "first_line", "is_frozen"),
    [
        ({}, "", True),
        ({"TESTS_FREEZE_IMPORTS": ""}, "", False),
        ({"HARNESS_FORKS": "0"}, "", False),
        ({}, "gc.collect()", False),
        ({}, "gc.set_threshold(1234)", False),
    ],
)
def test_only_the_imports_are_frozen(tmp_path, variables, first_line, is_frozen):
    shutil.copy(frozen_imports.__file__, tmp_path / "sitecustomize.py")
    turned_on = {"PYTHONPATH": str(tmp_path), "TESTS_FREEZE_IMPORTS": "1", "HARNESS_FORKS": "1"}
    command = [sys.executable, "-c", PROGRAM.format(first_line)]

    frozen_count = int(Program.check_output(command, env=os.environ | turned_on | variables))

    assert (frozen_count > 30_000) == is_frozen
