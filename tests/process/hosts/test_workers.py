"""A second worker of a real web server is refused, because it would sell each seat again."""

import os
import re
import signal
from pathlib import Path

import pytest

from harness.pages import Terminal
from harness.waiting import wait_until

pytestmark = pytest.mark.process

APP = """
import os
from contextlib import asynccontextmanager
from starlette.applications import Starlette
from rafthttp import Node, StateMachine

class Empty(StateMachine):
    pass

@asynccontextmanager
async def lifespan(app):
    os.write(2, b"a node runs in %d\\n" % os.getpid())
    yield

app = Node(Empty).mount(Starlette(lifespan=lifespan))
"""
REMEDY = "for several, write Node(..., workers=True) or set RAFTHTTP_WORKERS=1. Or run one worker"
GUNICORN = "gunicorn --no-control-socket -k uvicorn.workers.UvicornWorker -b 127.0.0.1:8000"
AT_ADDRESS = "another process already runs a node at "


@pytest.mark.parametrize(
    ("server", "reason"),
    [
        ("uvicorn", f"{AT_ADDRESS}127.0.0.1:8000"),
        ("RAFTHTTP_DATA_DIR=data uvicorn", "/data is in use by"),
        (f"{GUNICORN} --preload", f"{AT_ADDRESS}127.0.0.1:8000"),
        (f"RAFTHTTP_DATA_DIR=data {GUNICORN} --preload", "/data is in use by"),
        *(
            pytest.param(server, AT_ADDRESS, marks=pytest.mark.soak)
            for server in (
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
        running.stop(signal.SIGKILL)  # some servers miss a SIGTERM while they start
        assert REMEDY in running.output()
        assert terminal.local(reason) in running.output()


def test_a_second_worker_of_granian_warns_since_it_may_be_that_of_a_reload(tmp_path: Path) -> None:
    (tmp_path / "app.py").write_text(APP)
    with Terminal(tmp_path) as terminal:
        running = terminal.start("granian --interface asgi --port 8000 --workers 2 app:app")
        wait_until(
            lambda: running.output().count("node runs in") > 1 and REMEDY in running.output()
        )
        assert f"unless this is a reload: {AT_ADDRESS}" in running.output()


def test_two_granians_with_one_worker_each_both_start(tmp_path: Path) -> None:
    (tmp_path / "app.py").write_text(APP)
    with Terminal(tmp_path) as terminal:
        for port in (8000, 8001):
            running = terminal.start(f"granian --interface asgi --port {port} app:app")
            wait_until(lambda running=running: "Started worker-1" in running.output())
            assert "node runs in" in running.output()


def test_a_worker_that_replaces_a_dead_one_starts_and_so_does_one_at_another_port(
    tmp_path: Path,
) -> None:
    (tmp_path / "app.py").write_text(APP)
    with Terminal(tmp_path) as terminal:
        first = terminal.start(f"{GUNICORN} --preload app:app")
        terminal.start(f"{GUNICORN.replace('8000', '8001')} app:app").wait_for("a node runs in")
        worker = wait_until(lambda: re.search(r"a node runs in (\d+)", first.output()))
        os.kill(int(worker[1]), signal.SIGKILL)
        wait_until(lambda: first.output().count("a node runs in") == 2)
