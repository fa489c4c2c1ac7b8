"""The member on a thread: `with node:`, and the test clients of Flask and Django."""

import os
import sys
import threading
from contextlib import nullcontext

import flask
import pytest

from harness.processes.program import Program
from rafthttp import Client, ConfigError, LockLostError, Node, StateMachine, command


class Counter(StateMachine):
    count: int = 0

    @command
    def add(self) -> int:
        self.count += 1
        return self.count


@pytest.mark.slow
def test_each_block_has_a_fresh_state_and_touches_nothing_of_the_settings(tmp_path, monkeypatch):
    monkeypatch.setenv("RAFTHTTP_MEMBERS", "127.0.0.1:1,127.0.0.1:2,127.0.0.1:3")
    node, threads = Node(Counter, data_dir=tmp_path / "data"), {*threading.enumerate()}
    with Client(node) as client:
        for _ in range(2):
            with node:
                assert [client.call(Counter.add), client.call_once("key", Counter.add)] == [1, 2]
                directory = node._host.place().directory
            assert not directory.exists()
    assert not (tmp_path / "data").exists()
    assert {*threading.enumerate()} <= threads


def test_a_lock_of_an_earlier_state_is_lost_although_its_fence_may_be_given_again():
    node = Node(Counter)
    with Client(node) as client:
        block = client.lock("one", ttl=600)
        with node:
            lock = block.__enter__()
        with node:
            client.call(Counter.add)
            assert lock.lost
            with pytest.raises(LockLostError):
                block.__exit__(None, None, None)


def test_a_block_inside_a_block_is_refused():
    node = Node(Counter)
    with node, Client(node) as client:
        client.call(Counter.add)
        with pytest.raises(RuntimeError, match="one block at a time"), node:
            pass
        assert client.call(Counter.add) == 2


node = Node(Counter)


@pytest.mark.slow
def test_the_test_client_of_flask_starts_the_member_and_reaches_its_probes():
    app = flask.Flask(__name__)
    app.wsgi_app = node.wsgi(app.wsgi_app)
    with Client(node) as client:
        app.post("/")(lambda: str(client.call(Counter.add)))
        assert [app.test_client().post("/").text for _ in range(2)] == ["1", "2"]
        probe = app.test_client().get("/raft/healthz")
        assert probe.status_code == 200, probe.text
        with node:
            assert app.test_client().post("/").text == "1"


SITE = """
import os
from django.http import HttpResponse
from django.urls import path
from rafthttp import Client, Node, StateMachine, command, query

SECRET_KEY, ROOT_URLCONF, ALLOWED_HOSTS = "test", "site_", ["testserver"]

class Counter(StateMachine):
    count: int = 0

    @command
    def add(self) -> int:
        self.count += 1
        return self.count

    @query
    def pid(self) -> int:
        return os.getpid()

node = Node(Counter)
client = Client(node)
urlpatterns = [path("", lambda _: HttpResponse(str(client.call(Counter.add))))]

@node.job
def work(lock):
    while not lock.cancelled:
        client.call(Counter.pid)
        __import__("time").sleep(0.01)
"""

TESTS = """
import os
from django.test import SimpleTestCase
from site_ import Counter, client, node

client.call(Counter.add)  # before the runner forks

class First(SimpleTestCase):
    def setUp(self):
        self.count = client.call(Counter.add)

    def test_view(self):
        self.assertEqual(int(self.client.get("/").content), self.count + 1)
        self.assertEqual(client.call(Counter.pid), os.getpid())
        self.assertIsNone(node.job._shared, "no job is started")

class Second(First):
    pass
"""

SHELL = "from django.test import Client; print(Client().get('/').content.decode())"

FORK = """
import multiprocessing
from site_ import Counter, client, node
with node:
    child = multiprocessing.get_context("fork").Process(target=client.call, args=[Counter.add])
    client.call(Counter.add), child.start(), child.join()
    print(client.call(Counter.add))
"""


@pytest.mark.wide
@pytest.mark.parametrize(
    ("arguments", "last_line"),
    [
        (["-m", "django", "test", "-v0", "--parallel", "2"], "OK"),
        (["-m", "django", "shell", "-v0", "-c", SHELL], "1"),
        (["-c", FORK], "3"),
    ],
    ids=["runner", "test client alone", "fork"],
)
def test_django_needs_no_setting_and_nothing_is_printed_at_the_end(tmp_path, arguments, last_line):
    (tmp_path / "site_.py").write_text(SITE)
    (tmp_path / "tests.py").write_text(TESTS)
    settings = {"RAFTHTTP_DATA_DIR": "live"} if "test" in arguments else {}
    done = Program.run(
        [sys.executable, "-W", "ignore::DeprecationWarning", *arguments],
        cwd=tmp_path,
        env={**os.environ, "DJANGO_SETTINGS_MODULE": "site_", **settings},
        capture_output=True,
        text=True,
        timeout=120,
        check=False,
    )
    lines = (done.stdout + done.stderr).splitlines()
    lines = [line for line in lines if "was blocked for" not in line]  # on a busy machine
    lines = [line for line in lines if "gets a member in memory" not in line]
    assert (done.returncode, lines[-1]) == (0, last_line), lines
    assert not (tmp_path / "live").exists()


@pytest.mark.parametrize(
    ("has_runner", "variables", "refusal"),
    [
        (
            False,
            {"DATA_DIR": "data", "MEMBERS": "127.0.0.1:1"},
            r"node's members and data_dir.*in_thread",
        ),
        (False, {"MEMBERS": "no address"}, "is not HOST:PORT"),
        (False, {"MEMBER": "127.0.0.1:1"}, "Rename it"),
        (False, {}, None),
        (False, {"DATA_DIR": "data", "ROLE": "test"}, None),
        (True, {"DATA_DIR": "data"}, None),
    ],
)
def test_outside_tests_a_block_refuses_the_settings_that_it_would_ignore(
    has_runner, variables, refusal, monkeypatch
):
    name = "rafthttp.node.member_process.in_thread.has_test_runner"
    monkeypatch.setattr(name, lambda: has_runner)
    for variable, value in variables.items():
        monkeypatch.setenv(f"RAFTHTTP_{variable}", value)
    outcome = pytest.raises(ConfigError, match=refusal) if refusal else nullcontext()
    with outcome, Node(Counter) as node:
        assert node.process.role == "test"
