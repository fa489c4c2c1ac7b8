"""The explicit means for tests: each test has an empty state and a clock of its own."""

import os
import subprocess
import sys

import pytest

from harness.processes.program import Program

pytestmark = pytest.mark.slow

SETTINGS = """
SECRET_KEY = "x"
CACHES = {"default": {"BACKEND": "rafthttp.contrib.django.%s", "LOCATION": "127.0.0.1:1"}}
"""

CHECKS = """
import time
from unittest import mock
from django.core.cache import cache
from limits import parse, storage, strategies
import rafthttp.contrib.limits

limiter = strategies.FixedWindowRateLimiter(storage.storage_from_string("%s://"))

def check_fresh():
    assert cache.add("key", 1, 60)
    assert [limiter.hit(parse("1/minute"), "key") for _ in range(2)] == [True, False]
    with mock.patch.dict("os.environ", clear=True):
        assert cache.get("key") == 1
    # A clock that an earlier test has left in the future would not let this key expire.
    with mock.patch("time.time_ns", lambda real=time.time_ns: real() + 3600 * 10**9):
        cache.set("other", 1)
        assert cache.get("key") is None
"""

WITH_PYTEST = """
import flask, pytest
from fastapi import FastAPI
from fastapi.testclient import TestClient
from checks import check_fresh
from rafthttp import Client, Node

pytest_plugins = ["rafthttp.testing.fixtures"]
node, mounted = Node(), Node(path="/other")
app, api = node.wsgi(flask.Flask(__name__)), mounted.mount(FastAPI())
app.post("/")(lambda: str(Client(node).cache.incr("key")))

@api.post("/")
async def add():
    return await mounted.cache.incr("key")

@pytest.mark.parametrize("turn", range(3))
def test_fresh(raft_in_memory, turn):
    assert Client(node).cache.incr("key") == 1
    assert app.test_client().post("/").text == "2"
    with TestClient(api) as client:
        assert client.post("/").json() == 1
    check_fresh()
"""

WIDE_CLIENT = """
import pytest
from fastapi import FastAPI
from fastapi.testclient import TestClient
from rafthttp import Node

pytest_plugins = ["rafthttp.testing.fixtures"]
api = Node(data_dir="own").mount(FastAPI())

@pytest.fixture(scope="module")
def client():
    with TestClient(api) as client:
        yield client

def test_refused(client, request):
    with pytest.raises(pytest.fail.Exception, match="the scope of a function"):
        request.getfixturevalue("raft_in_memory")
"""

WITHOUT_FIXTURE = """
from django.test import SimpleTestCase
from checks import check_fresh

class Test(SimpleTestCase):
    def test_first(self):
        check_fresh()

    test_second = test_third = test_first
"""

PYTEST = ("pytest", "-q", "-p", "no:cacheprovider")


@pytest.mark.wide
@pytest.mark.parametrize(
    ("backend", "scheme", "tests", "command", "line"),
    [
        ("Cache", "rafthttp", WITH_PYTEST, PYTEST, "3 passed"),
        ("Cache", "rafthttp", WIDE_CLIENT, PYTEST, "1 passed"),
        ("MemoryCache", "rafthttp+memory", WITHOUT_FIXTURE, PYTEST, "3 passed"),
        ("MemoryCache", "rafthttp+memory", WITHOUT_FIXTURE, ("django", "test"), "Ran 3 tests"),
    ],
    ids=["fixture", "a wider client", "adapters under pytest", "adapters under Django"],
)
def test_each_test_is_fresh_whatever_the_settings_are(
    tmp_path, backend, scheme, tests, command, line
):
    (tmp_path / "settings.py").write_text(SETTINGS % backend)
    (tmp_path / "checks.py").write_text(CHECKS % scheme)
    (tmp_path / "test_it.py").write_text(tests)
    variables = {
        **{name: text for name, text in os.environ.items() if not name.startswith("PYTEST_")},
        "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1",
        "DJANGO_SETTINGS_MODULE": "settings",
        "XDG_STATE_HOME": str(tmp_path),
        "RAFTHTTP_DATA_DIR": "live",
        "RAFTHTTP_MEMBERS": "127.0.0.1:1",
        "RAFTHTTP_ADDRESS": "127.0.0.1:1",
    }
    done = Program.run(
        [sys.executable, "-m", *command],
        cwd=tmp_path,
        env=variables,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        timeout=120,
        check=False,
    )
    assert (done.returncode, line in done.stdout) == (0, True), done.stdout
    assert "gets a member in memory" not in done.stdout
    assert not (tmp_path / "live").exists()
