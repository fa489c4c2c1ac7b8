"""A second worker of a real web server is refused, because it would sell each seat again."""

import os
import re
import signal
from pathlib import Path

import pytest

from harness.pages import Terminal
from harness.waiting import wait_until

APP = """
import os
from contextlib import asynccontextmanager
from starlette.applications import Starlette
from rafthttp import Node, StateMachine, command
from rafthttp.raft import MemoryStore

class Starts(StateMachine):
    count: int

    @command
    def add(self) -> int:
        self.count += 1
        return self.count

@asynccontextmanager
async def lifespan(app):
    os.write(2, b"a node runs in %d, start %d\\n" % (os.getpid(), await node.call(Starts.add)))
    yield

node = Node(Starts, log_store=MemoryStore() if "OWN_STORES" in os.environ else None)
app = node.mount(Starlette(lifespan=lifespan))
"""
REMEDY = "one worker on each host (--workers 1), and use `Client(node)`"
GUNICORN = "gunicorn --no-control-socket -k uvicorn.workers.UvicornWorker -b 127.0.0.1:8000"
GRANIAN = "granian --interface asgi --port 8000"
IN_USE = "is in use by process"


@pytest.mark.parametrize(
    ("server", "reason"),
    [
        ("uvicorn", IN_USE),
        (GRANIAN, IN_USE),
        (f"RAFTHTTP_DATA_DIR=data {GUNICORN} --preload", "/data is in use by"),
        (f"OWN_STORES=1 {GRANIAN}", "another worker of this web server runs the node"),
        *(
            pytest.param(server, IN_USE, marks=pytest.mark.soak)
            for server in (
                f"{GUNICORN} --preload",
                f"{GUNICORN} --reuse-port",
                "uvicorn --uds app.sock",
                "hypercorn -b 127.0.0.1:8000",
            )
        ),
    ],
)
def test_a_second_worker_is_refused_with_the_remedy(
    tmp_path: Path, server: str, reason: str
) -> None:
    (tmp_path / "app.py").write_text(APP)
    with Terminal(tmp_path) as terminal:
        running = terminal.start(f"{server} --workers 2 app:app")
        wait_until(lambda: REMEDY in running.output() or running.output().count("node runs in") > 1)
        output = running.output()
        running.signal_group(signal.SIGKILL)  # some servers miss a SIGTERM while they start
        assert REMEDY in output
        assert reason in output
        assert output.count("node runs in") <= 1


@pytest.mark.parametrize(
    "server",
    [GUNICORN, GRANIAN, f"OWN_STORES=1 {GRANIAN}", "uvicorn --reload"],
)
def test_the_worker_of_a_reload_takes_over_the_state(tmp_path: Path, server: str) -> None:
    (tmp_path / "app.py").write_text(APP)
    with Terminal(tmp_path) as terminal:
        running = terminal.start(f"{server} app:app")
        running.wait_for("start 1")
        terminal.ready("127.0.0.1:8000", path="/raft/healthz")
        if "--reload" in server:
            (tmp_path / "app.py").write_text(f"{APP}# edited\n")
        else:
            running.send_signal(signal.SIGHUP)
        wait_until(lambda: running.output().count("node runs in") > 1 or REMEDY in running.output())
        assert REMEDY not in running.output()
        assert "start 2" in running.output() or "OWN_STORES" in server
        terminal.ready("127.0.0.1:8000", path="/raft/healthz")


def test_two_granians_with_one_worker_each_both_start(tmp_path: Path) -> None:
    (tmp_path / "app.py").write_text(APP)
    with Terminal(tmp_path) as terminal:
        for port in (8000, 8001):
            running = terminal.start(
                f"RAFTHTTP_DATA_DIR=data-{port} granian --interface asgi --port {port} app:app"
            )
            wait_until(lambda running=running: "Started worker-1" in running.output())
            assert "node runs in" in running.output()


def test_a_worker_that_replaces_a_dead_one_starts(
    tmp_path: Path,
) -> None:
    (tmp_path / "app.py").write_text(APP)
    with Terminal(tmp_path) as terminal:
        first = terminal.start(f"{GUNICORN} --preload app:app")
        worker = wait_until(lambda: re.search(r"a node runs in (\d+)", first.output()))
        os.kill(int(worker[1]), signal.SIGKILL)
        wait_until(lambda: first.output().count("a node runs in") == 2)
