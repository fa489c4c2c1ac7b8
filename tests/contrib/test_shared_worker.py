"""The processes of a Celery worker share its flags, however they are started."""

import os
import pickle
import sys

import pytest

from harness.processes.program import Program
from rafthttp.contrib import shared_worker
from rafthttp.contrib.shared_worker import Flag, SharedWorker
from rafthttp.host.place.processes import Process

WORKER = """
import sys
import billiard
from rafthttp.contrib import shared_worker
from rafthttp.contrib.shared_worker import Flag, SharedWorker

def answer(worker):
    if SharedWorker.latest is worker and worker.is_set(Flag.STOPPING) and not worker.is_gone():
        worker.set(Flag.HAS_ABANDONED_TASKS)

if __name__ == "__main__":
    billiard.set_start_method(sys.argv[1], force=True)
    shared_worker.temporary_parent = lambda: sys.argv[2]
    worker = SharedWorker.create()
    worker.set(Flag.STOPPING)
    child = billiard.Process(target=answer, args=[worker])
    child.start()
    child.join()
    print(*(flag.name for flag in Flag if worker.is_set(flag)))
"""


@pytest.fixture(autouse=True)
def _no_worker_afterwards(monkeypatch):
    monkeypatch.setattr(SharedWorker, "latest", None)


def run_worker(tmp_path, start_method, directory):
    (tmp_path / "worker.py").write_text(WORKER)
    command = [sys.executable, tmp_path / "worker.py", start_method, directory]
    return Program.run(command, capture_output=True, text=True, check=True)


@pytest.mark.wide
@pytest.mark.parametrize("start_method", ["fork", "spawn", "forkserver"])
def test_a_child_reads_and_sets_the_flags_of_its_worker(tmp_path, start_method):
    done = run_worker(tmp_path, start_method, tmp_path)
    assert done.stdout == "STOPPING HAS_ABANDONED_TASKS\n", done.stderr


@pytest.mark.wide
def test_without_a_writable_directory_forks_share_the_flags_and_spawning_warns(tmp_path):
    assert "HAS_ABANDONED_TASKS" in run_worker(tmp_path, "fork", tmp_path / "missing").stdout
    assert "end the worker with QUIT" in run_worker(tmp_path, "spawn", tmp_path / "missing").stderr


def test_the_flags_have_no_file_that_a_kill_could_leave(tmp_path, monkeypatch):
    monkeypatch.setattr(shared_worker, "temporary_parent", lambda: os.fspath(tmp_path))
    SharedWorker.create().set(Flag.STOPPING)
    assert not list(tmp_path.iterdir())
    assert not SharedWorker.create().is_set(Flag.STOPPING)


def test_the_settings_of_a_worker_can_still_be_pickled():
    assert pickle.loads(pickle.dumps({"worker": SharedWorker.create()})) == {"worker": None}


def test_a_child_of_the_fork_server_knows_whether_its_worker_is_gone(monkeypatch):
    monkeypatch.setattr("billiard.get_start_method", lambda: "forkserver")
    unused_pid = 2**22 + 1  # no system gives out such a high id
    assert SharedWorker(Process(unused_pid, None), None).is_gone()
    assert not SharedWorker(Process.of(os.getpid()), None).is_gone()


@pytest.mark.wide
def test_a_worker_that_loads_the_adapter_after_its_start_still_has_flags():
    """With another broker, only the result backend loads it, and `worker_init` is over by then."""
    program = """
from celery import signals
import rafthttp.contrib.celery.backend
from rafthttp.contrib.shared_worker import Flag, SharedWorker

signals.worker_shutting_down.send("worker")
print(SharedWorker.latest.is_set(Flag.STOPPING))
"""
    assert Program.check_output([sys.executable, "-c", program], text=True) == "True\n"


@pytest.mark.wide
def test_a_beat_that_alone_loads_the_adapter_takes_its_parent_for_the_worker():
    program = """
import os
from celery import signals
from rafthttp.contrib.celery.embedded_beat import exit_if_orphaned

signals.beat_embedded_init.send("beat")
exit_if_orphaned()
print("goes on")
os.getppid = lambda: -1
exit_if_orphaned()
print("goes on as an orphan")
"""
    assert Program.check_output([sys.executable, "-c", program], text=True) == "goes on\n"
