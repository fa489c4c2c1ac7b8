"""Handlers for the lock errors of redis-py catch ours, and nobody else pays for that."""

import pickle
import sys

import pytest

from harness.processes.program import Program
from rafthttp import RaftHttpError
from rafthttp.contrib.django import LockError, LockNotOwnedError

OURS = "from rafthttp.contrib.django import LockError, LockNotOwnedError"
THEIRS = "import redis.exceptions"


def run(*lines):
    error = LockNotOwnedError("late", lock_name="import")
    start = f"import pickle, sys; pickled = {pickle.dumps(error)!r}"
    program = "\n".join([start, *lines])
    Program.check_output([sys.executable, "-c", program])


@pytest.mark.slow
def test_the_errors_have_the_classes_and_attributes_of_both_libraries():
    import redis.exceptions

    error = pickle.loads(pickle.dumps(LockNotOwnedError("late", lock_name="import")))
    assert type(error) is LockNotOwnedError
    for kind in (LockError, RaftHttpError, ValueError, redis.exceptions.LockNotOwnedError):
        assert isinstance(error, kind)
    assert (str(error), error.message, error.lock_name) == ("late", "late", "import")
    assert repr(error) == "LockNotOwnedError('late')"
    assert isinstance(LockError("busy"), redis.exceptions.LockError)
    assert not isinstance(LockError("busy"), redis.exceptions.LockNotOwnedError)


@pytest.mark.wide
@pytest.mark.parametrize("imports", [(THEIRS, OURS), (OURS, "LockError()", THEIRS), (THEIRS,)])
def test_the_order_of_imports_does_not_matter(imports):
    run(*imports, "try: raise pickle.loads(pickled)", "except redis.exceptions.LockError: pass")


@pytest.mark.wide
def test_a_handler_may_import_its_error_lazily():
    lazy = "lazy from redis.exceptions import LockError"
    run(lazy, "try: raise pickle.loads(pickled)", "except LockError: pass")


@pytest.mark.wide
def test_a_program_without_redis_py_never_loads_it():
    run(
        OURS,
        "assert type(pickle.loads(pickled)) is LockNotOwnedError",
        "assert 'redis' not in sys.modules",
    )


def test_a_subclass_keeps_its_own_attributes():
    class BusyError(LockError):
        message = "try later"

        def __init__(self, name):
            self.lock_name = name
            super().__init__("busy")

    error = BusyError("import")
    assert (error.lock_name, error.message, str(error)) == ("import", "try later", "busy")
