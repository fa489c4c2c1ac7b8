"""The README and the tutorial, followed step by step with real processes."""

from __future__ import annotations

import asyncio
import os
import re
import shutil
import signal
from pathlib import Path

import pytest

from harness.pages import ROOT, Terminal, block, blocks, run_python
from harness.waiting import TIMEOUT_SECONDS, wait_until

pytestmark = [pytest.mark.slow, pytest.mark.process]

CLUSTER = "docs/tutorial/cluster.md"
APPLICATION = "docs/tutorial/application.md"
FLASK = "docs/tutorial/flask.md"


def make_run(terminal: Terminal, code: str) -> None:
    """Start the cluster. Then swap the ports as the pages say, so that the leader is the first."""
    terminal.run(code, started=lambda: terminal.servers[0].wait_for("Ctrl-C stops them."))
    servers = re.findall(r"(http://\S+)  pid (\d+)(  leader)?", terminal.servers[0].output())
    servers.sort(key=lambda server: not server[2])
    for port, (url, _, _) in enumerate(servers, 8101):
        terminal.replace[f"http://127.0.0.1:{port}"] = url
    for name, (_, pid, _) in zip(("LEADER_PID", "SECOND_PID"), servers, strict=False):
        terminal.environment[name], terminal.replace[name] = pid, f"${name}"


@pytest.mark.wide
def test_the_key_of_the_readme_survives_the_leader() -> None:
    with Terminal(ROOT, {"make test": "make --dry-run test"}) as terminal:
        # test_install_page.py runs the first line, in an environment of its own.
        _, commands = block("README.md", "make run").split("\n", 1)
        make_run(terminal, commands)
        assert "<html" in terminal.run("$ curl --fail http://127.0.0.1:8101")
        terminal.run(block("README.md", "kill -9"))


@pytest.mark.wide
def test_the_application_of_the_readme_sells_a_seat_once() -> None:
    example = (ROOT / "examples" / "seats.py").read_text("utf-8")
    assert example.endswith(block("README.md", "class Seats"))
    with Terminal(ROOT, {"seats:app": "seats:app --port 8000"}) as terminal:
        terminal.run(block("README.md", "rafthttp dev"))
        terminal.servers[0].wait_for("Ctrl-C stops them.")
        terminal.run(block("README.md", "user=bob"))


@pytest.mark.wide
def test_a_cluster_in_five_minutes() -> None:
    start, *steps = blocks(CLUSTER)
    with Terminal(ROOT) as terminal:
        make_run(terminal, start)
        for step in steps:
            terminal.run(step)


@pytest.mark.wide
@pytest.mark.timeout(600)  # it installs packages
def test_your_own_application_from_a_new_environment_to_a_killed_process(tmp_path: Path) -> None:
    state, test, program = blocks(APPLICATION, "python")
    install, alone, sell, first, second, third, book, go_on = blocks(APPLICATION, "console")[:8]
    asyncio.run(run_python(state + test)).test_a_seat_is_sold_once()
    (tmp_path / "seats.py").write_text(program)
    with Terminal(tmp_path) as terminal:
        terminal.clone(".")
        terminal.run(install)
        terminal.run(alone)
        terminal.ready("127.0.0.1:8000", path="/raft/healthz")
        terminal.run(sell)
        terminal.run(block("docs/reference/servers.md", "runs alone"))
        terminal.servers[0].stop(signal.SIGINT)

        terminal.run(first + second + third)
        terminal.ready("127.0.0.1:8001", "127.0.0.1:8002", "127.0.0.1:8003")
        terminal.run(book)
        terminal.servers[1].stop(signal.SIGKILL)
        terminal.run(go_on)
        terminal.run(first)
        terminal.ready("127.0.0.1:8001")
        assert '"C3":"bob"' in terminal.run("$ curl http://127.0.0.1:8001/seats")


@pytest.mark.wide
@pytest.mark.timeout(600)  # it installs packages
def test_flask_from_an_empty_directory_to_a_killed_process(tmp_path: Path) -> None:
    install, start, sell, go_on = blocks(FLASK, "console")
    keyboard, stdin = os.openpty()
    with (
        open(keyboard, "wb", 0) as keys,
        open(stdin, "rb"),
        Terminal(
            tmp_path, {"dev seats:app --workers": "dev seats:app --port 8000 --workers"}
        ) as terminal,
    ):
        terminal.stdin = stdin
        terminal.clone("~/raft-http")
        terminal.run(install)
        (tmp_path / "tickets/seats.py").write_text(block(FLASK, "Flask(__name__)"))
        terminal.run(start)
        (dev,) = terminal.servers
        dev.wait_for("stop all")
        terminal.run(sell)

        keys.write(b"1")
        wait_until(lambda: not terminal.answers("127.0.0.1:8000", "/raft/healthz"), "n1 is dead")
        terminal.run(go_on)
        keys.write(b"1")
        terminal.ready("127.0.0.1:8000")
        assert '"B7":"bob"' in terminal.run("$ curl http://127.0.0.1:8000/seats")

        secret = Path(re.findall(r"--secret-file (\S+)", dev.output())[0])
        assert secret.exists()
        keys.write(b"q")
        assert dev.wait(TIMEOUT_SECONDS) == 0
        assert not secret.parent.exists()


@pytest.mark.wide
@pytest.mark.parametrize("framework", ["FastAPI", "Flask"])
def test_three_hosts(tmp_path: Path, framework: str) -> None:
    secret, start, check, wipe, read = blocks(APPLICATION, "console")[8:]
    program = block(APPLICATION, "FastAPI()")
    if framework == "Flask":
        program = block(FLASK, "Flask(__name__)")
        (server,) = re.findall("`(gunicorn .*?)`", (ROOT / FLASK).read_text("utf-8"))
        start = f"{start.partition(' -- ')[0]} -- {server}\n"
    hosts = ("10.0.0.1", "10.0.0.2", "10.0.0.3")
    with Terminal(tmp_path) as terminal:
        terminal.run(secret)
        for host in hosts:
            terminal.directory = tmp_path / host
            terminal.directory.mkdir()
            shutil.copy(tmp_path / "secret.txt", terminal.directory)
            (terminal.directory / "seats.py").write_text(program)
            terminal.run(start.replace(hosts[0], host, 1))
        terminal.ready(*(f"{host}:8000" for host in hosts))
        terminal.run(check)
        terminal.servers[2].stop(signal.SIGINT)
        terminal.run(wipe)
        terminal.run(start.replace(hosts[0], hosts[2], 1))
        terminal.ready("10.0.0.3:8000")
        terminal.run(read)


@pytest.mark.wide
def test_the_commands_that_start_the_test_suite_exist() -> None:
    """Only as dry runs, because the suite cannot run itself."""
    dry = {"$ make": "$ make --dry-run", ".venv/bin/python -m pytest": "pytest --collect-only"}
    with Terminal(ROOT, dry) as terminal:
        terminal.environment.update(MAKEFLAGS="", PART="")  # of the `make wide` that runs this test
        terminal.run(block("CONTRIBUTING.md", "make verify"))
        terminal.run(block("docs/reliability.md", "make soak"))
