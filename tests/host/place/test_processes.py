"""Which process is a worker's master, and whether it still runs."""

import os
import subprocess
import sys

import psutil
import pytest

from harness.processes.program import Program
from harness.waiting import wait_until
from rafthttp.host.place import processes
from rafthttp.host.place.processes import Process, children, master
from rafthttp.interpreter.generations import generation

HAS_PROC = sys.platform == "linux"


def test_a_zombie_does_not_run():
    with Program(["/bin/cat"], stdin=subprocess.PIPE) as child:
        process = Process.of(child.pid)
        assert process.is_running()
        child.kill()
        wait_until(lambda: not process.is_running())
    assert not process.is_running()


def test_a_later_process_with_the_same_id_is_another_one():
    assert Process(os.getpid(), started=-1).is_running() is not HAS_PROC


def test_a_process_that_proc_hides_still_runs(monkeypatch, tmp_path):
    """With `hidepid=2`, a worker does not see a master that runs as root."""
    monkeypatch.setattr(psutil, "PROCFS_PATH", str(tmp_path), raising=False)
    assert Process.of(os.getppid()).is_running()


@pytest.mark.skipif(not HAS_PROC, reason="only Linux has /proc")
def test_children_are_listed_unless_proc_is_that_of_another_namespace(monkeypatch):
    with Program(["/bin/cat"], stdin=subprocess.PIPE) as child:
        assert child.pid in children()
        assert os.getppid() not in children()
        with monkeypatch.context() as patch:
            patch.setattr(os, "readlink", lambda _: str(os.getpid() + 1))
            assert children() == []


@pytest.mark.skipif(not HAS_PROC, reason="only Linux has /proc")
def test_children_are_listed_although_another_process_may_not_be_read(monkeypatch):
    """`hidepid=1` lists the processes of other users, and denies access to their files."""

    def open_unless_foreign(path, *arguments, real_open=open, **options):
        if path == f"/proc/{os.getppid()}/stat":
            raise PermissionError(path)
        return real_open(path, *arguments, **options)

    with Program(["/bin/cat"], stdin=subprocess.PIPE) as child, monkeypatch.context() as patch:
        patch.setattr("builtins.open", open_unless_foreign)
        with pytest.raises(psutil.AccessDenied):
            psutil.Process(os.getppid()).ppid()
        assert child.pid in children()


def test_only_a_parent_that_replaces_workers_is_a_master(monkeypatch):
    monkeypatch.delitem(sys.modules, "gunicorn.workers.base", raising=False)
    assert master(is_forked=False) is None
    assert master(is_forked=True) == Process.of(os.getppid())
    monkeypatch.setenv("RUN_MAIN", "true")
    assert master(is_forked=False) == Process.of(os.getppid())
    monkeypatch.setitem(processes._births, generation(), (0.0, os.getppid() + 1))
    assert master(is_forked=True) is None  # an orphan's new parent
