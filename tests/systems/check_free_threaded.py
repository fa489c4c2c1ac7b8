"""On free-threaded Python, a member that has stopped has closed its database."""

import os
import tomllib

import pytest

from harness.processes.program import Program
from harness.servers.ports import free_ports
from harness.waiting import TIMEOUT_SECONDS
from tools.pythons import FREE_THREADED, ROOT, find_or_install

COUNTER = """
import sys
from rafthttp import Client, Node, StateMachine, command, query

class Counter(StateMachine):
    value: int

    @command
    def add(self) -> int:
        self.value += 1
        return self.value

    @query
    def has_global_lock(self) -> bool:
        return sys._is_gil_enabled()  # a library that needs the lock would have turned it on

node = Node(Counter, call_timeout=60)
"""
RESTARTS = """
import asyncio, os, pathlib
from counter import *

async def main():
    for number in range(1, 11):
        async with Node(Counter, call_timeout=60) as node:
            assert await node.call(Counter.add) == number
        files = [os.path.realpath(link) for link in pathlib.Path("/proc/self/fd").iterdir()]
        assert not [file for file in files if "raft.db" in file], files

asyncio.run(main())
assert not sys._is_gil_enabled()
"""
ADD = """
from counter import *
with Client(node, timeout=60) as client:
    print(client.call(Counter.add), client.call(Counter.has_global_lock))
"""


@pytest.fixture(scope="module")
def python():
    """Return a free-threaded Python with the package's requirements, below `build`."""
    import fcntl

    environment = ROOT / "build" / "free-threaded"
    environment.mkdir(parents=True, exist_ok=True)
    project = tomllib.loads((ROOT / "pyproject.toml").read_text("utf-8"))["project"]
    pins = [] if os.environ.get("PINS") == "no" else ["-c", ROOT / "constraints.txt"]
    path = environment / "bin" / "python"
    with (environment / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)  # each process of pytest runs this fixture
        if not path.exists():
            Program.run([find_or_install(FREE_THREADED), "-m", "venv", environment], check=True)
        Program.run([path, "-m", "pip", "install", *pins, *project["dependencies"]], check=True)
    return path


@pytest.fixture
def site(tmp_path):
    """Return the options with which a program finds the counter and its data."""
    (tmp_path / "counter.py").write_text(COUNTER)
    variables = {
        "PYTHONPATH": str(ROOT / "src"),
        "RAFTHTTP_DATA_DIR": str(tmp_path / "data"),
    }
    return {"cwd": tmp_path, "env": os.environ | variables}


def test_a_stopped_node_has_closed_its_database(python, site):
    Program.run([python, "-c", RESTARTS], check=True, timeout=5 * TIMEOUT_SECONDS, **site)


def test_a_member_keeps_its_data_through_reloads_and_a_restart(python, site, tmp_path):
    def run(*arguments):
        command = [python, *arguments]
        return Program.check_output(command, text=True, timeout=2 * TIMEOUT_SECONDS, **site)

    listen = f"127.0.0.1:{free_ports(1)[0]}"
    command = [python, "-m", "rafthttp", "member", "counter:node", "--listen", listen]
    count = 0
    for start in range(2):
        with Program(command, log=tmp_path / f"{start}.log", **site) as member:
            member.wait_for("the member runs in process")
            for _ in range(2):
                count += 1
                assert run("-c", ADD) == f"{count} False\n"
                run("-m", "rafthttp", "reload", str(member.pid))
            assert member.shut_down() == 0
        assert "raft.db open" not in member.output()
