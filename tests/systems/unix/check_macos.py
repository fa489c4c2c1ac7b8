"""The tutorials and the quick tests of hosts, nodes and clients, in an imitation of macOS."""

import shutil
import tempfile
from pathlib import Path

import pytest

from harness.pages.markdown import ROOT
from harness.systems.macos import Mac

JOURNEYS = {
    "fastapi": "test_tutorial.py::test_fastapi_from_a_new_environment_to_three_hosts",
    "flask": "test_tutorial.py::test_flask_from_an_empty_directory_to_three_hosts",
    "django": "test_django_tutorial.py::test_from_startproject_to_three_hosts",
    "cluster": "test_tutorial.py::test_a_cluster_in_five_minutes",
    "celery": (
        "test_adapter_guides.py"
        "::test_the_task_of_the_celery_tutorial_outlives_a_restart_of_the_member"
    ),
}

IS_IN_FORCE = """
import errno, os, resource, select, socket, sys, time

assert sys.platform == "darwin"
assert not hasattr(select, "epoll") and not hasattr(time, "CLOCK_BOOTTIME")
assert not os.path.exists("/proc/self")
assert resource.getrlimit(resource.RLIMIT_NOFILE)[0] == 256
assert time.clock_gettime(time.CLOCK_MONOTONIC_RAW) > time.monotonic() + 3000
with socket.socket(socket.AF_UNIX) as unix:
    assert unix.getsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF) == 8192
    assert unix.connect_ex("x" * 104) == errno.ENAMETOOLONG
"""

IN_A_TUTORIAL = """
import os, sys, tempfile, time
import billiard, uvloop
from harness.pages.reader import Reader

assert os.path.realpath(tempfile.gettempdir()) != tempfile.gettempdir()
assert billiard.get_start_method() == "spawn"
assert uvloop.new_event_loop().time() > time.monotonic() + 3000
with Reader() as reader:  # it has a virtual environment and variables of its own
    reader.save("check.py", sys.argv[1])
    reader.enter("python check.py")
"""

SLEEP = """
import asyncio, ctypes, importlib, sys, time
from rafthttp import LockLostError, Node
from rafthttp.raft.runtime.clock import LeaseClock

slept_seconds = ctypes.c_long.in_dll(ctypes.CDLL(None), "slept_seconds")

async def main():
    loop = asyncio.get_running_loop()
    clock = LeaseClock(lambda: int(loop.time() * 1e9))
    began_ns = clock.read().now_ns
    time.sleep(0.1)  # uvloop's clock stands still
    assert 10**8 <= clock.fresh_ns() - began_ns + 10**6 < 1000 * 10**9
    async with Node() as node:
        try:
            async with node.lock("report", ttl=300) as lock:
                print(lock.lost)
                slept_seconds.value += 301
                print(lock.lost, clock.read().was_suspended)
        except LockLostError:
            pass

with asyncio.Runner(loop_factory=importlib.import_module(sys.argv[1]).new_event_loop) as runner:
    runner.run(main())
"""


@pytest.fixture(scope="module")
def mac():
    assert shutil.which("gcc"), "the imitation of macOS needs gcc"
    assert shutil.which("unshare"), "the imitation of macOS needs unshare"
    (ROOT / "build").mkdir(exist_ok=True)
    with tempfile.TemporaryDirectory(prefix="macos-", dir=ROOT / "build") as name:
        yield Mac(Path(name))


def test_the_imitation_is_in_force_even_for_the_commands_of_a_tutorial(mac):
    mac.run("-c", IS_IN_FORCE)
    mac.run("-c", IN_A_TUTORIAL, IS_IN_FORCE)


def test_each_tutorial_has_a_journey():
    pages = {page.stem for page in (ROOT / "docs/start").glob("*.md")}
    assert pages - set(JOURNEYS) == {"install", "guarantees", "alternatives"}


@pytest.mark.parametrize("tutorial", JOURNEYS)
def test_a_tutorial_can_be_followed(mac, tutorial):
    mac.run_tests(f"tests/docs/{JOURNEYS[tutorial]}")


@pytest.mark.parametrize("package", ["host", "node", "client"])
def test_the_quick_tests_pass(mac, package):
    mac.run_tests("-m", "not slow and not soak", f"tests/{package}")


@pytest.mark.parametrize("loop", ["asyncio", "uvloop"])
def test_a_lock_and_the_clock_of_lease_reads_know_of_a_sleep_at_once(mac, loop):
    assert mac.run("-c", SLEEP, loop).split() == ["False", "True", "True"]
