"""The application gets its own settings of the garbage collector back."""

import gc
import subprocess
import sys

import pytest

from rafthttp.raft.support.collector import without_collections


@pytest.fixture
def thresholds():
    before = gc.get_threshold()
    yield before
    gc.set_threshold(*before)


def test_the_thresholds_return_after_an_error_in_nested_blocks(thresholds):
    def fail():
        with without_collections(), without_collections():
            assert gc.get_threshold()[0] > 1_000_000
            raise KeyError

    with pytest.raises(KeyError):
        fail()
    assert gc.get_threshold() == thresholds


def test_a_threshold_that_the_application_sets_stays(thresholds):
    with without_collections():
        gc.set_threshold(1234)
    assert gc.get_threshold()[0] == 1234
    gc.set_threshold(0)
    with without_collections():
        pass
    assert gc.get_threshold() == (0, *thresholds[1:])


FORK = """
import gc, os
from rafthttp.raft.support.collector import without_collections
gc.set_threshold(1234)
with without_collections():
    if not os.fork():
        os.write(1, b"%d" % gc.get_threshold()[0])
        os._exit(0)
    os.wait()
"""


def test_a_process_that_is_forked_meanwhile_collects_again():
    assert subprocess.check_output([sys.executable, "-c", FORK]) == b"1234"
