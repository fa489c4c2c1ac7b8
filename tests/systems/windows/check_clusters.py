"""On Windows, `rafthttp dev` and `TestCluster` run local members, and leave nothing behind."""

import asyncio
import json
import os
import re
import runpy
import shutil
import socket
import tempfile
from pathlib import Path

import psutil
import pytest

from harness.servers.ports import free_ports
from harness.systems.windows import free_address, request
from harness.waiting import until, wait_until
from rafthttp import ConfigError
from rafthttp.testing import TestCluster

ROOT = Path(__file__).parents[3]

# Wine has no console here, so a line on stdin stands for keys, or for Ctrl-C.
DEV_WITH_KEYS = """
import msvcrt, signal, sys, threading
from collections import deque
from rafthttp.cli import main

keys = deque()

def type_keys():
    for line in iter(sys.stdin.buffer.raw.readline, b""):
        if line.startswith(b"Ctrl-C"):
            signal.raise_signal(signal.SIGINT)
        else:
            keys.extend([bytes([code]) for code in line.strip()])

def isatty():
    threading.Thread(target=type_keys, daemon=True).start()
    return True

sys.stdin.isatty = isatty
msvcrt.kbhit = lambda: bool(keys)
msvcrt.getch = keys.popleft
main()
"""

WITH_A_CHILD = """
import os, subprocess, sys
from seats import app

# It keeps a file open in the cluster's directory.
SLEEP = "import sys, time; file = open(sys.argv[1], 'w'); print(flush=True); time.sleep(300)"
path = os.environ["RAFTHTTP_DATA_DIR"] + ".open"
child = subprocess.Popen([sys.executable, "-c", SLEEP, path], stdout=-1, stderr=-3)
child.stdout.readline()
print("processes", os.getpid(), child.pid, "\\N{SNOWMAN}")
"""

HASHES = """
from rafthttp import StateMachine, command
from rafthttp.testing import simulate

class Hashes(StateMachine):
    @command
    def of_a_text(self) -> int:
        return hash("text")

if __name__ == "__main__":
    simulate(Hashes, lambda _: (Hashes.of_a_text,), seeds=1, commands=10)
"""

FLASK_SITE = """
import os, threading, time
from flask import Flask
from rafthttp import Client, Node, StateMachine, command

class Counter(StateMachine):
    value: int

    @command
    def add(self) -> int:
        self.value += 1
        return self.value

node = Node(Counter)
client = Client(node)
app = Flask(__name__)
app.wsgi_app = node.wsgi(app.wsgi_app)

@app.post("/add")
def add():
    return str(client.call(Counter.add))

@app.post("/add-during-the-stop")
def add_during_the_stop():
    print("waiting for the stop")
    while any(thread.name == "rafthttp-stop" for thread in threading.enumerate()):
        time.sleep(0.01)
    time.sleep(0.3)  # the server stops listening meanwhile
    return add()

def with_wrong_secret_file():
    os.environ["RAFTHTTP_SECRET_FILE"] = "no such file"
    return app
"""


@pytest.fixture(autouse=True)
def project(laptop, monkeypatch):
    shutil.copy(ROOT / "examples" / "seats.py", laptop.folder)
    laptop.write("dev_with_keys.py", DEV_WITH_KEYS)
    laptop.write("with_a_child.py", WITH_A_CHILD)
    laptop.write("counter.py", FLASK_SITE)
    monkeypatch.chdir(laptop.folder)
    monkeypatch.setattr(tempfile, "tempdir", None)


def temporary_files():
    return os.listdir(os.environ["TEMP"])


def free_port():
    return free_address().partition(":")[2]


def press(dev, keys):
    dev.process.stdin.buffer.write(keys + b"\n")
    dev.process.stdin.flush()


def processes_in(lines):
    (line,) = (line for line in lines if "processes " in line)
    return [psutil.Process(int(word)) for word in line.split() if word.isdigit()]


def have_ended(processes):
    return not psutil.wait_procs(processes, timeout=0)[1]


def test_dev_answers_the_requests_of_the_readme_and_obeys_its_keys(laptop):
    port = free_ports(3)[0]
    first, second, third = (f"http://127.0.0.1:{port + number}" for number in range(3))
    dev = laptop.start("dev_with_keys.py", "dev", "seats:app", "--port", port)
    dev.wait_for("stop all")
    assert "pause" not in dev.output
    assert '$env:RAFTHTTP_MEMBERS="http://' in dev.output
    assert request("POST", f"{first}/seats/A1?user=ada") == (200, "null")
    assert request("POST", f"{second}/seats/A1?user=bob") == (409, '{"detail":"A1 is taken"}')
    assert request("GET", f"{third}/seats") == (200, '{"A1":"ada"}')

    press(dev, b"\x00q")  # Alt and F10, which must not stop it
    press(dev, b"p1w1m1")
    dev.wait_for("cannot run on Windows. Use WSL", 3)
    press(dev, b"1")
    wait_until(lambda: request("GET", f"{first}/seats") is None, "n1 is down")
    assert request("POST", f"{second}/seats/A2?user=bob") == (200, "null")
    press(dev, b"1")
    both = (200, '{"A1":"ada","A2":"bob"}')
    wait_until(lambda: request("GET", f"{first}/seats") == both, "n1 has caught up")

    press(dev, b"q")
    assert dev.wait() == 0
    assert "Traceback" not in dev.output
    assert temporary_files() == []


def test_ctrl_c_ends_all_processes_of_dev_and_removes_their_open_files(laptop):
    arguments = ("dev", "with_a_child:app", "--nodes", 1, "--port", free_port())
    dev = laptop.start("dev_with_keys.py", *arguments, PYTHONIOENCODING="cp1252")
    dev.wait_for("stop all")
    assert "\\u2603" in dev.output  # cp1252 has no snowman
    processes = processes_in(dev.output.splitlines())
    press(dev, b"Ctrl-C")
    assert dev.wait() == 0
    assert have_ended(processes)
    assert temporary_files() == []


def test_no_process_outlives_a_killed_dev_in_a_virtual_environment(laptop):
    laptop.run("-m", "venv", "--without-pip", "--system-site-packages", "my env")
    launcher = laptop.folder / "my env" / "Scripts" / "python.exe"
    laptop.write(
        "dev.py", "import os, rafthttp.cli\nprint('dev is', os.getpid())\nrafthttp.cli.main()"
    )
    arguments = ("dev.py", "dev", "with_a_child:app", "--nodes", 1, "--port", free_port())
    dev = laptop.start(
        "-c", "import subprocess as s, sys; s.run(sys.argv[1:])", launcher, *arguments
    )
    dev.wait_for("To see who leads")
    interpreter = psutil.Process(int(dev.output.partition("dev is")[2].split()[0]))
    descendants = interpreter.children(recursive=True)
    host, child = processes_in(dev.output.splitlines())
    assert {host, child} < set(descendants)  # each also has a launcher
    interpreter.kill()
    wait_until(lambda: have_ended(descendants), "all processes have ended")


def test_a_test_cluster_survives_a_kill_a_partition_and_a_stop():
    async def book(cluster, member_id, seat):
        url = f"{cluster.url(member_id)}/seats/{seat}?user=ann"
        assert await asyncio.to_thread(request, "POST", url) == (200, "null")

    async def main():
        asyncio.get_running_loop().set_exception_handler(lambda _, error: errors.append(error))
        async with TestCluster("seats:app", 3) as cluster:
            await book(cluster, "n1", "A1")
            await cluster.kill("n1")
            await cluster.start("n1")
            await cluster.kill("n1")  # before it has joined its job object
            await book(cluster, "n2", "A2")
            await cluster.start("n1")
            await cluster.ready()

            cut_off = await cluster.leader()
            cluster.partition(cut_off)
            leader = await cluster.leader()
            assert leader != cut_off
            await book(cluster, leader, "A3")
            cluster.heal()

            await cluster.stop(leader)
            assert any("shutdown complete" in line for line in cluster.members[leader].output)
            await cluster.start(leader)
            await cluster.ready()
            _, seats = await asyncio.to_thread(request, "GET", f"{cluster.url(cut_off)}/seats")
            assert list(json.loads(seats)) == ["A1", "A2", "A3"]

    errors = []
    asyncio.run(main())
    assert errors == []
    assert temporary_files() == []


def test_a_flask_site_survives_a_kill_and_finishes_its_requests_at_a_stop():
    async def post(cluster, member_id, path):
        return await asyncio.to_thread(request, "POST", cluster.url(member_id) + path)

    async def main():
        async with TestCluster("counter:app", 3) as cluster:
            assert await post(cluster, "n1", "/add") == (200, "1")
            await cluster.kill("n1")
            assert cluster.members["n1"].worker_pids == []
            assert await post(cluster, "n2", "/add") == (200, "2")
            await cluster.start("n1")
            await cluster.ready()

            output = cluster.members["n1"].output
            answer = asyncio.create_task(post(cluster, "n1", "/add-during-the-stop"))
            await until(lambda: "waiting for the stop" in output, "the view runs")
            await cluster.stop("n1")
            assert await answer == (200, "3")
            assert cluster.members["n1"].process.returncode == 0
            requests = [line for line in output if "HTTP/1" in line]
            assert requests[-1] == '"POST /add-during-the-stop HTTP/1.1" 200'
            assert not any("/raft" in line for line in requests)

    asyncio.run(main())
    assert temporary_files() == []


def test_dev_serves_a_django_project(laptop):
    project = ROOT / "examples" / "django_project"
    # Wine lacks `CopyFile2`, which the default function calls.
    shutil.copytree(project, laptop.folder, copy_function=shutil.copy, dirs_exist_ok=True)
    port = free_port()
    arguments = ("dev", "theatre.wsgi:application", "--nodes", 1, "--port", port)
    dev = laptop.start("dev_with_keys.py", *arguments)
    dev.wait_for("stop all")
    assert request("GET", f"http://127.0.0.1:{port}/seats")[0] == 200
    press(dev, b"q")
    assert dev.wait() == 0
    assert temporary_files() == []


def test_dev_says_why_the_member_of_a_wsgi_site_does_not_start(laptop):
    arguments = ("dev", "counter:with_wrong_secret_file", "--nodes", 1, "--port", free_port())
    output = laptop.run("-m", "rafthttp", *arguments, exit_code=1)
    assert "cannot read the secret file" in output.splitlines()[-1]
    assert temporary_files() == []


def test_the_cluster_of_the_testing_guide_passes(laptop):
    guide = (ROOT / "docs/state/testing.md").read_text("utf-8")
    blocks = re.findall(r"```python\n(.*?)```", guide, re.DOTALL)
    (test,) = (block for block in blocks if "TestCluster(" in block)
    laptop.write("test_cluster.py", test)
    asyncio.run(runpy.run_path("test_cluster.py")["test_no_booking_is_lost"]())
    assert temporary_files() == []


def test_simulate_finds_a_dependence_on_the_hash_seed(laptop):
    laptop.write("hashes.py", HASHES)
    assert "another PYTHONHASHSEED" in laptop.run("hashes.py", exit_code=1)


def test_a_kill_ends_the_children_of_a_member():
    async def main():
        async with TestCluster("with_a_child:app", 1) as cluster:
            output = cluster.members["n1"].output
            await until(lambda: any("\N{SNOWMAN}" in line for line in output), "n1 has printed")
            processes = processes_in(output)
            await cluster.kill("n1")
            assert have_ended(processes)

    asyncio.run(main())
    assert temporary_files() == []


def test_a_test_cluster_refuses_what_cannot_work_before_it_starts_anything():
    async def enter(**options):
        async with TestCluster("seats:app", 1, **options):
            pass

    with pytest.raises(ConfigError, match=r"several workers .* WSL"):
        asyncio.run(enter(workers=2))
    with (
        asyncio.Runner(loop_factory=asyncio.SelectorEventLoop) as runner,
        pytest.raises(RuntimeError, match=r"selector loop .* WSL"),
    ):
        runner.run(enter())
    with socket.socket() as other:
        other.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)  # as http.server does
        other.bind(("127.0.0.1", 0))
        other.listen()
        with pytest.raises(RuntimeError, match="cannot listen"):
            asyncio.run(enter(ports=[other.getsockname()[1]]))
    assert temporary_files() == []


@pytest.mark.parametrize(
    "words",
    [
        "dev seats:app --workers 2",
        "cluster",
        "serve --id n1 --listen 127.0.0.1:1 --in-memory",
    ],
)
def test_a_command_that_needs_unix_is_refused_in_one_line(laptop, words):
    (line,) = laptop.run("-m", "rafthttp", *words.split(), exit_code=1).splitlines()
    assert "cannot run on Windows. Use WSL" in line
