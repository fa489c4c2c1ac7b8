"""A forked child is told from its parent, also if it has the same process id."""

import ctypes
import os
import sys
import threading
import warnings

import pytest

from harness.processes.program import Program
from rafthttp import Client, Node
from rafthttp.interpreter.generations import generation


def in_child(fork, is_right):
    with warnings.catch_warnings(action="ignore", category=DeprecationWarning):
        child = fork()
    if not child:
        code = 2
        try:
            code = int(not is_right())
        finally:
            os._exit(code)
    return os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 0


def check_descendants(language):
    fork = os.fork if language == "Python" else ctypes.PyDLL(None).fork
    assert threading.active_count() == 1
    first = generation()

    def differs():
        second = generation()
        is_steady = first != second == generation()
        return is_steady and in_child(fork, lambda: generation() not in (first, second))

    assert in_child(fork, differs)
    assert generation() == first


@pytest.mark.wide
@pytest.mark.parametrize("language", ["Python", "C"])
def test_each_descendant_has_a_generation_of_its_own(language):
    # In a process without threads. If one asks for the GIL while C forks, the child waits for ever
    # to hand it over, and pytest's workers have a thread.
    Program.run([sys.executable, "-P", __file__, language], check=True, timeout=60)


def test_a_child_with_the_id_of_its_parent_does_not_repeat_its_commands(monkeypatch):
    pid = os.getpid()
    monkeypatch.setattr(os, "getpid", lambda: pid)
    with Node() as node, Client(node) as client:
        assert client.cache.incr("key") == 1
        assert in_child(os.fork, lambda: client.cache.incr("key") == 2)
        assert client.cache.incr("key") == 3


if __name__ == "__main__":
    check_descendants(sys.argv[1])
