"""A forked child passes on what it writes, harms nothing of its parent, and always ends."""

import errno
import gc
import io
import os
import re
import signal
import socket
import sqlite3
import sys
import threading
from contextlib import closing, contextmanager
from pathlib import Path
from unittest import mock

import psutil
import pytest

from harness.processes.program import Program
from harness.waiting import wait_until
from rafthttp.interpreter import bare_fork
from rafthttp.state.replica import child_process
from rafthttp.state.replica.child_process import ChildError, ChildProcess

pytestmark = [
    pytest.mark.skipif(sys.platform != "linux", reason="only Linux forks"),
    pytest.mark.usefixtures("forks_without_held_locks"),
]


def run(function):
    """Return what a function writes in a child, and its result."""
    sink = io.BytesIO()
    with closing(ChildProcess(function)) as child:
        result = child.copy_to(sink)
    assert not Path(f"/proc/{child._pid}").exists()
    return sink.getvalue(), result


def sleep_forever(_):
    threading.Event().wait()


@contextmanager
def thread_local(make):
    """Let another thread keep a value that only its thread-local storage refers to."""
    local, is_made, may_end = threading.local(), threading.Event(), threading.Event()

    def keep():
        local.value = make()
        is_made.set()
        may_end.wait()
        local.value.close()

    thread = threading.Thread(target=keep)
    thread.start()
    is_made.wait()
    try:
        yield
    finally:
        may_end.set()
        thread.join()


@pytest.mark.slow
@pytest.mark.parametrize("size", [0, 1, (3 << 20) + 1])
def test_the_bytes_and_the_result_arrive(size):
    data = os.urandom(size)
    assert run(lambda sink: f"\ud800 {sink.write(data)}") == (data, f"\ud800 {size}")


@pytest.mark.slow
def test_the_parent_keeps_its_collector_signals_and_descriptors():
    def observe():
        return gc.isenabled(), signal.pthread_sigmask(signal.SIG_BLOCK, ())

    before, descriptors = observe(), set(os.listdir("/proc/self/fd"))
    assert run(lambda _: str(gc.isenabled()))[1] == "False"
    assert observe() == before
    assert set(os.listdir("/proc/self/fd")) <= descriptors


@pytest.mark.slow
def test_the_child_is_the_first_to_be_killed_for_memory():
    assert run(lambda _: Path("/proc/self/oom_score_adj").read_text())[1] == "1000\n"


@pytest.mark.slow
def test_the_child_keeps_no_connection_open():
    ours, theirs = socket.socketpair()
    with ours, theirs, closing(ChildProcess(sleep_forever)):
        theirs.close()
        ours.settimeout(10)
        assert ours.recv(1) == b""


@pytest.mark.slow
def test_a_finalizer_of_another_thread_cannot_use_a_connection_of_the_parent():
    ours, theirs = socket.socketpair()
    parent, finalized = os.getpid(), []

    class Session:
        def close(self):
            pass

        def __del__(self):
            if os.getpid() != parent:
                finalized.append(self)
                theirs.send(b"quit")

    with ours, theirs, thread_local(Session):
        assert run(lambda _: str(len(finalized)))[1] == "1"
        theirs.send(b"next")
        assert ours.recv(100) == b"next"


@pytest.mark.slow
@pytest.mark.parametrize("mode", ["WAL", "DELETE"])
def test_a_database_of_another_thread_keeps_its_files(tmp_path, mode):
    def connect():
        connection = sqlite3.connect(tmp_path / "db")
        connection.executescript(
            f"PRAGMA journal_mode={mode}; PRAGMA synchronous=OFF; CREATE TABLE t (a);"
            " PRAGMA wal_checkpoint(TRUNCATE); BEGIN; INSERT INTO t VALUES (1)"
        )
        return connection

    with thread_local(connect):
        files = sorted(tmp_path.iterdir())
        run(lambda _: "")
        assert sorted(tmp_path.iterdir()) == files != [tmp_path / "db"]


C_HOOK = """
import ctypes, sys
from rafthttp.state.replica.child_process import ChildProcess
libc = ctypes.CDLL(None)
register = getattr(libc, "__register_atfork", None) or libc.pthread_atfork
assert register(libc.abort, None, None, None) == 0
print(ChildProcess(lambda _: "forked").copy_to(sys.stdout.buffer))
"""


@pytest.mark.slow
def test_no_hook_of_a_c_library_runs_in_the_parent():
    assert Program.check_output([sys.executable, "-c", C_HOOK]) == b"forked\n"


@pytest.mark.slow
def test_no_signal_handler_runs_in_the_child():
    def signal_itself(_):
        for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
            os.kill(os.getpid(), number)
        return "alive"

    assert run(signal_itself)[1] == "alive"


def test_the_child_may_be_reaped_by_the_system():
    before = signal.signal(signal.SIGCHLD, signal.SIG_IGN)
    try:
        with closing(ChildProcess(lambda _: "done")) as child:
            wait_until(lambda: not Path(f"/proc/{child._pid}").exists(), "the child is gone")
            assert child.copy_to(io.BytesIO()) == "done"
    finally:
        signal.signal(signal.SIGCHLD, before)


@pytest.mark.slow
def test_the_child_dumps_no_core():
    with closing(ChildProcess(lambda _: Path("/proc/self/limits").read_text())) as child:
        assert re.search(r"Max core file size +0 +0 ", child.copy_to(io.BytesIO()))


def test_the_end_of_a_child_that_the_system_has_reaped_is_unknown():
    before = signal.signal(signal.SIGCHLD, signal.SIG_IGN)
    try:
        child = ChildProcess(lambda _: os._exit(3))
        with closing(child), pytest.raises(ChildError, match="was killed, perhaps"):
            child.copy_to(io.BytesIO())
    finally:
        signal.signal(signal.SIGCHLD, before)


def abort():
    signal.signal(signal.SIGABRT, signal.SIG_DFL)  # pytest's handler would print a traceback
    os.abort()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("end", "text"),
    [
        (lambda: os.kill(os.getpid(), signal.SIGKILL), "by SIGKILL, perhaps for lack of memory"),
        (abort, "was killed by SIGABRT$"),
        (lambda: os._exit(3), "exited early with status 3$"),
        (lambda: sys.exit(0), "failed with SystemExit"),
        (lambda: bytes(1 << 60), "failed with MemoryError"),
        (lambda: sleep_forever(None), "did nothing for"),
    ],
)
def test_a_child_that_does_not_finish_is_an_error(monkeypatch, end, text):
    if "nothing" in text:
        monkeypatch.setattr(child_process, "_IDLE_POLLS_MAX", 2)
    with pytest.raises(ChildError, match=text):
        run(lambda sink: (sink.write(bytes(1 << 20)), end()))


@pytest.mark.slow
def test_a_silent_child_that_computes_goes_on_until_the_sink_raises(monkeypatch):
    monkeypatch.setattr(child_process, "_IDLE_POLLS_MAX", 5)
    monkeypatch.setattr(child_process, "_POLL_MILLISECONDS", 10)
    flushes = iter(range(20))

    class Sink:
        flush = flushes.__next__

    with closing(ChildProcess(lambda _: any(iter(int, 1)))) as child, pytest.raises(StopIteration):
        child.copy_to(Sink())
    assert not Path(f"/proc/{child._pid}").exists()


def test_the_work_of_another_thread_does_not_hide_a_stalled_first_thread(monkeypatch):
    process = mock.Mock()
    process.status.return_value = psutil.STATUS_SLEEPING
    process.threads.return_value = [
        mock.Mock(id=7, user_time=1.0, system_time=0.5),
        mock.Mock(id=8, user_time=60.0, system_time=0.0),
    ]
    monkeypatch.setattr(psutil, "Process", lambda _: process)
    assert child_process._activity(7) == (False, 1.5)  # the first thread has the process's id


@pytest.mark.slow
def test_a_forgotten_child_is_killed_and_reaped():
    pid = ChildProcess(sleep_forever)._pid
    assert not Path(f"/proc/{pid}").exists()


def test_a_refused_fork_names_the_reason(monkeypatch):
    c_api = bare_fork._c_api()
    c_api._Fork = lambda: c_api.close(-1)
    monkeypatch.setattr(bare_fork, "_c_api", lambda: c_api)
    with pytest.raises(ChildError, match=os.strerror(errno.EBADF)):
        ChildProcess(sleep_forever)
    assert gc.isenabled()


@pytest.mark.wide
@pytest.mark.parametrize("first", ["", "import gevent.monkey; gevent.monkey.patch_all()"])
def test_the_child_repeats_no_output_and_dies_with_its_parent(first):
    program = f"""{first}
import atexit, io, os, sys, time
from rafthttp.state.replica.child_process import ChildProcess
os.register_at_fork(after_in_child=lambda: os.write(1, b"hook"))
atexit.register(print, "exit")
sys.stdout.write("buffered ")
child = ChildProcess(lambda sink: print("child", flush=True) or "done")
sys.stdout.write(child.copy_to(io.BytesIO()))
child.close()
child = ChildProcess(lambda sink: (sink.write(b"x"), sink.flush(), time.sleep(60)))
child._wait(io.BytesIO())
print("", child._pid, flush=True)
os._exit(0)
"""
    done = Program.run([sys.executable, "-c", program], capture_output=True, check=True)
    *words, pid = done.stdout.decode().split()
    assert (words, done.stderr) == (["buffered", "done"], b"")

    def has_ended():
        try:
            return "(zombie)" in Path(f"/proc/{pid}/status").read_text()
        except OSError:
            return True

    wait_until(has_ended, "the child has ended")


@pytest.mark.slow
def test_an_audit_hook_never_runs_in_the_middle_of_a_fork():
    program = """
import io, os, sys
from rafthttp.state.replica.child_process import ChildError, ChildProcess
parent = os.getpid()
sys.addaudithook(lambda event, _: "ctypes.call" in event and os.getpid() != parent and os._exit(1))
try:
    child = ChildProcess(lambda _: "forked")
except ChildError as error:
    print(error)
else:
    print(child.copy_to(io.BytesIO()))
"""
    printed = Program.check_output([sys.executable, "-c", program], text=True)
    assert "an audit hook" in printed
