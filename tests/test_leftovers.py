"""With the project's settings, a test fails if it leaves something running, and is not repeated."""

import os
import re
import shutil
import sys
from pathlib import Path

import pytest

from harness.processes.program import Program

pytestmark = pytest.mark.slow

ROOT = Path(__file__).parents[1]

SAMPLE = """
import asyncio, subprocess, threading
import anyio.to_thread, pytest
from harness.processes.program import Program
from rafthttp import Node

kept = []

def test_thread():
    threading.Thread(target=threading.Event().wait, name="forgotten", daemon=True).start()

def test_child():
    kept.append(subprocess.Popen(["/bin/sleep", "601"], env={}))

def test_the_child_was_killed():
    assert kept.pop().wait(60) == -9

def test_orphan():
    code = "import subprocess; subprocess.Popen(['sleep', '602'], start_new_session=True)"
    subprocess.run([{python!r}, "-c", code], check=True)

def test_fork():
    kept.append(Program([{python!r}, "-c", "import signal; signal.pause()"], preloaded=["json"]))

def test_node():
    kept.append(Node().__enter__())

def test_tidy():
    subprocess.run(["true"], check=True)

async def test_uses_the_pool_of_anyio():
    await anyio.to_thread.run_sync(int)

def test_fails():
    with open("attempts", "a") as attempts:
        attempts.write("once")
    assert False

def test_skips():
    pytest.skip("a tool is missing")

@pytest.mark.timeout(6)
async def test_hangs():
    await asyncio.Event().wait()

@pytest.fixture(scope="module")
def servers():
    running = [subprocess.Popen(["sleep", "603"])]
    yield running
    for process in running:
        process.kill()
        process.wait()

def test_adds_a_shared_server(servers):
    servers.append(subprocess.Popen(["sleep", "604"]))

def test_beside_shared_servers():
    threading.Thread(target=threading.Event().wait, name="beside", daemon=True).start()

def test_leaves_more_than_shared_servers(servers):
    threading.Thread(target=threading.Event().wait, name="not-shared", daemon=True).start()
""".replace("{python!r}", repr(sys.executable))


@pytest.mark.wide
@pytest.mark.parametrize("workers", ["0", "1"])
def test_only_the_guilty_tests_fail_and_the_report_names_what_they_left(tmp_path, workers):
    shutil.copy(ROOT / "pyproject.toml", tmp_path)
    shutil.copy(ROOT / "tests" / "conftest.py", tmp_path)
    (tmp_path / "test_sample.py").write_text(SAMPLE)
    variables = {name: text for name, text in os.environ.items() if not name.startswith("PYTEST_")}
    done = Program.run(
        [sys.executable, "-m", "pytest", "test_sample.py", "--leftover-timeout=0.1", "-n", workers],
        cwd=tmp_path,
        env=variables | {"COLUMNS": "300", "RAFTHTTP_SKIP_NOTHING": "1"},
        capture_output=True,
        text=True,
        check=False,
    )

    def reported(word):
        return dict(re.findall(rf"^{word} test_sample.py::(\w+)(.*)", done.stdout, re.MULTILINE))

    expected = {
        "test_thread": "running: thread forgotten",
        "test_child": "(/bin/sleep 601)",
        "test_orphan": "(sleep 602)",
        "test_fork": "running: process",
        "test_node": "running: node at",
        "test_beside_shared_servers": "running: thread beside",
        "test_leaves_more_than_shared_servers": "running: thread not-shared",
    }
    errors = reported("ERROR")
    assert errors.keys() == expected.keys(), done.stdout
    for name, text in expected.items():
        assert text in errors[name]
    assert reported("FAILED").keys() == {"test_fails", "test_skips", "test_hangs"}
    assert (tmp_path / "attempts").read_text() == "once"
    assert done.returncode == pytest.ExitCode.TESTS_FAILED
