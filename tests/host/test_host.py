"""What a node with workers refuses, and how a worker greets a member that is slow."""

import os
import runpy
import socket
import tempfile
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from harness.waiting import TIMEOUT_SECONDS
from rafthttp import ConfigError, ShutdownError
from rafthttp.host import greeting
from rafthttp.host import host as host_module
from rafthttp.host.passing import Passer
from rafthttp.host.protocol.messages import WORKER, Hello, Welcome
from rafthttp.support.frames import framed, read_frame

HEAD = """
from rafthttp import FSM, Node, StateMachine
from rafthttp.raft import MemoryStore

class Count(StateMachine):
    count: int = 0

class Bytes(FSM):
    def apply(self, entry): ...
    def snapshot(self): ...
    def restore(self, source): ...

def create():
    return Node(Count)
"""


def node_of(tmp_path, expression):
    (tmp_path / "app.py").write_text(f"{HEAD}\nnode = {expression}\n")
    return runpy.run_path(str(tmp_path / "app.py"), run_name="app")["node"]


def application(environ, start_response):
    return []


@pytest.mark.parametrize(
    ("expression", "message"),
    [
        ("create()", "in the function create of app.*at the top of a module"),
        ("Node(Bytes())", "workers need a StateMachine.*Run one worker"),
        ("Node(Count, log_store=MemoryStore())", "cannot have a log_store.*Pass data_dir="),
    ],
)
def test_a_node_that_no_other_process_can_run_is_refused(tmp_path, expression, message):
    with pytest.raises(ConfigError, match=message):
        node_of(tmp_path, expression).wsgi(application)


async def test_on_windows_the_role_of_a_worker_is_refused(tmp_path, monkeypatch):
    monkeypatch.setattr(host_module, "HAS_MEMBER_PROCESS", False)
    monkeypatch.setenv("RAFTHTTP_ROLE", "worker")
    with pytest.raises(ConfigError, match=r"cannot run on Windows\. Use WSL"):
        await node_of(tmp_path, "Node(Count)").start()


def test_on_windows_a_node_with_workers_runs_its_member_itself(tmp_path, monkeypatch):
    monkeypatch.setattr(host_module, "HAS_MEMBER_PROCESS", False)
    assert not node_of(tmp_path, "Node(Count, workers=True)")._host.uses_workers
    monkeypatch.setenv("RAFTHTTP_WORKERS", "1")
    assert not node_of(tmp_path, "Node(Count)")._host.uses_workers


@pytest.fixture
def data_dir():
    """A directory that can have the member's socket. On macOS, `tmp_path` is too long."""
    with tempfile.TemporaryDirectory(dir="/tmp") as name:
        yield Path(name)


def test_a_data_directory_of_another_user_is_refused_unless_it_is_writable(
    tmp_path, data_dir, monkeypatch
):
    node = node_of(tmp_path, f"Node(Count, data_dir={str(data_dir)!r})")
    other = os.geteuid() + 1
    monkeypatch.setattr(os, "geteuid", lambda: other)
    node._host.place().prepare()
    monkeypatch.setattr(os, "access", lambda *_: False)
    with pytest.raises(ConfigError, match=f"this process to user {other}.*chown"):
        node._host.attach(has_copy=False, is_first=True)
    assert not (data_dir / "starting").exists()


@pytest.mark.parametrize(("text", "is_on"), [("1", True), (" True ", True), ("off", False)])
def test_the_variable_is_read_as_people_type_it(tmp_path, monkeypatch, text, is_on):
    monkeypatch.setenv("RAFTHTTP_WORKERS", text)
    assert node_of(tmp_path, "Node(Count)")._host.uses_workers is is_on
    monkeypatch.delenv("RAFTHTTP_WORKERS")
    assert node_of(tmp_path, f"Node(Count, workers={text!r})")._host.uses_workers is is_on


def test_a_worker_is_not_the_member_process(tmp_path):
    assert node_of(tmp_path, "Node(Count, workers=True)").in_member_process is False


@pytest.mark.parametrize("authority", ["", "missing.crt"])
def test_finding_the_member_reads_no_certificates(tmp_path, monkeypatch, authority):
    monkeypatch.setenv("RAFTHTTP_ADDRESS", "https://127.0.0.1:1")
    monkeypatch.setenv("RAFTHTTP_MEMBERS", "https://127.0.0.1:1")
    monkeypatch.setenv("RAFTHTTP_TLS_CA", authority)
    monkeypatch.setattr("ssl.create_default_context", lambda *_, **__: pytest.fail("a context"))
    host = node_of(tmp_path, f"Node(Count, data_dir={str(tmp_path)!r})")._host
    assert (host.place().data_dir, host.reservation()) == (tmp_path, None)
    assert host.hello(has_copy=False).address == "127.0.0.1:1"
    assert Passer(host, 1, 1).needs_connections()


def test_a_number_of_workers_is_refused(tmp_path):
    with pytest.raises(ConfigError, match="a switch: the web server sets their number"):
        node_of(tmp_path, "Node(Count, workers=4)")


@pytest.mark.parametrize("is_stopped", [False, True])
def test_a_member_that_does_not_answer_is_waited_for(tmp_path, monkeypatch, is_stopped):
    monkeypatch.setattr(greeting, "LOOK_SECONDS", 0.01)
    monkeypatch.setattr(greeting, "_SLOW_SECONDS", 0.03)
    warned, stop = threading.Event(), threading.Event()
    monkeypatch.setattr(greeting._log, "warning", lambda *_: warned.set())
    host = node_of(tmp_path, "Node(Count)")._host
    place = host.place()
    place.prepare()
    with socket.socket(socket.AF_UNIX) as listening, ThreadPoolExecutor() as pool:
        listening.bind(str(place.socket))
        listening.listen()
        attaching = pool.submit(host.attach, has_copy=False, is_first=False, stop=stop)
        assert warned.wait(TIMEOUT_SECONDS)
        if is_stopped:
            stop.set()
            assert isinstance(attaching.exception(), ShutdownError)
        else:
            with listening.accept()[0] as sock:
                assert sock.recv(1) == WORKER
                assert read_frame(sock, Hello).pid == os.getpid()
                sock.sendall(framed(Welcome(os.getpid(), is_outdated=False)))
                attaching.result().close()
    assert not place.starting.exists()
    place.tidy()
