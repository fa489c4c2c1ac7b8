"""The application gets its own settings of the garbage collector back, and full runs are timed."""

import gc
import sys
import time
from itertools import count

import pytest

from harness.processes.program import Program
from rafthttp.interpreter.collector import CollectionTimer, collect_rarely, without_collections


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


def test_the_threshold_returns_if_another_block_ends_while_one_begins(thresholds, monkeypatch):
    other = without_collections()
    other.__enter__()
    gc.set_threshold(*thresholds)  # a third block has ended

    def end_other_first(threshold):
        monkeypatch.undo()
        other.__exit__(None, None, None)
        gc.set_threshold(threshold)

    monkeypatch.setattr(gc, "set_threshold", end_other_first)
    with without_collections():
        assert gc.get_threshold() != thresholds
    assert gc.get_threshold() == thresholds


def test_rare_collections_outlast_a_block_in_which_they_begin(thresholds, monkeypatch):
    monkeypatch.setattr(gc, "freeze", lambda: None)
    gc.set_threshold(700)
    with without_collections():
        collect_rarely()
    with without_collections():
        pass
    assert gc.get_threshold() == (50_000, *thresholds[1:])


@pytest.mark.usefixtures("thresholds")
def test_a_timer_expects_no_pause_for_frozen_objects(monkeypatch):
    def freeze():
        assert timer.last_ns > 0
        monkeypatch.setattr(time, "thread_time", lambda: 0)

    timer = CollectionTimer()
    monkeypatch.setattr(time, "thread_time", count().__next__)
    monkeypatch.setattr(gc, "freeze", freeze)
    collect_rarely()
    timer.close()
    assert timer.last_ns == 0


FORK = """
import gc, os
from rafthttp.interpreter.collector import without_collections
gc.set_threshold(1234)
with without_collections():
    if not os.fork():
        os.write(1, b"%d" % gc.get_threshold()[0])
        os._exit(0)
    os.wait()
"""


@pytest.mark.slow
def test_a_process_that_is_forked_meanwhile_collects_again():
    assert Program.check_output([sys.executable, "-c", FORK]) == b"1234"


def test_only_the_last_full_collection_counts_and_only_if_it_was_long(monkeypatch):
    timer = CollectionTimer()
    callback = gc.callbacks[-1]

    def after(generation, seconds):
        with without_collections(), monkeypatch.context() as patch:
            patch.setattr(time, "thread_time", count(7, seconds).__next__)
            for phase in ("start", "stop"):
                callback(phase, {"generation": generation})
            return timer.last_ns / 1e9

    runs = [(2, 0.5), (0, 0.25), (1, 2), (2, 0.25), (2, 0.09)]
    assert [after(*run) for run in runs] == [0.5, 0.5, 0.5, 0.25, 0]
    timer.close()


def test_a_timer_that_is_closed_or_dropped_leaves_no_callback():
    before = set(gc.callbacks)
    closed, dropped = CollectionTimer(), CollectionTimer()
    assert len(set(gc.callbacks) - before) == 2
    closed.close()
    del dropped
    assert set(gc.callbacks) <= before
