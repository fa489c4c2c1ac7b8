"""Keep the garbage collector away from the first imports of a program, as a fork server does.

Otherwise a short program spends a fifth of its time on visiting classes and functions, at its start
and at its exit. This also reaches the programs that a web server or a member starts: the Makefile
installs it as `sitecustomize`, and `tests/conftest.py` turns it on for the tests of clusters.

A program with fewer imports, such as a client, also gets its first own objects frozen. So a test of
what a collection does there needs `real_starts`. Debian's Python prefers its own `sitecustomize`.
"""

import gc
import os

_OBJECTS_PER_STEP = 15_000
_STEPS = 6
"""The import of `Node` alone takes more steps, so a node's own objects are collected as usual."""


def _freeze_first_objects() -> None:
    usual_threshold = gc.get_threshold()[0]
    steps_left = _STEPS

    def on_collection(phase: str, _: dict[str, int]) -> None:
        nonlocal steps_left
        if phase != "start":
            return
        has_our_threshold = gc.get_threshold()[0] == _OBJECTS_PER_STEP
        if has_our_threshold and gc.get_count()[0] >= _OBJECTS_PER_STEP:
            gc.freeze()
            steps_left -= 1
        else:  # the program has called the collector, or has configured it
            steps_left = 0
        if steps_left:
            return
        if has_our_threshold:
            gc.set_threshold(usual_threshold)
        # Python is going through this list, so it must keep its length. Unlike a function in
        # Python, `slice` cannot swallow the exception of a signal's handler.
        gc.callbacks[gc.callbacks.index(on_collection)] = slice

    gc.callbacks.append(on_collection)
    gc.set_threshold(_OBJECTS_PER_STEP)


if os.environ.get("TESTS_FREEZE_IMPORTS") == "1" and os.environ.get("HARNESS_FORKS") != "0":
    _freeze_first_objects()
