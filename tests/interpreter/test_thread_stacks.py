"""The stacks of other threads are read."""

import threading
from contextlib import contextmanager

from rafthttp.interpreter.thread_stacks import list_stacks

DEPTH = 300


@contextmanager
def deep_thread():
    """Yield a thread that waits below `DEPTH` calls of `descend`."""
    has_arrived = threading.Event()
    may_end = threading.Event()

    def descend(left):
        if left > 1:
            descend(left - 1)
        else:
            has_arrived.set()
            may_end.wait()

    thread = threading.Thread(target=descend, args=(DEPTH,))
    thread.start()
    has_arrived.wait()
    try:
        yield thread
    finally:
        may_end.set()
        thread.join()


def test_each_thread_has_its_frames_with_the_innermost_first():
    with deep_thread() as thread:
        names = [frame.f_code.co_name for frame in list_stacks()[thread.ident]]
    assert names[-DEPTH - 3 :] == ["descend"] * DEPTH + ["run", "_bootstrap_inner", "_bootstrap"]
