"""`Handler`, `Layer` and `Raft` in FastAPI: three processes, started as the guide prints it."""

import re
import shutil
import signal
import sys
from pathlib import Path

import httpx
import pytest

from harness.pages import ROOT, block
from harness.pages.terminal import Terminal
from harness.waiting import wait_until

PAGE = "docs/embed/raft.md"


@pytest.fixture
def terminal(tmp_path):
    """A shell in a clone, with an empty home and no variable but the path."""
    (tmp_path / "examples").symlink_to(ROOT / "examples")
    (tmp_path / "home").mkdir()
    with Terminal(tmp_path) as terminal:
        path = f"{Path(sys.executable).parent}:/usr/bin:/bin"
        terminal.environment = {"HOME": str(tmp_path / "home"), "PATH": path}
        yield terminal


def start_commands():
    return re.findall(r"(?m)^\$ (.*)", block(PAGE, "uvicorn examples.fastapi_raft"))


def ask(terminal, method, url, token="ours"):
    return httpx.request(
        method,
        terminal.local(f"http://127.0.0.1:{url}"),
        headers={"X-Token": token},
        follow_redirects=True,
        trust_env=False,
        timeout=30,
    )


def ask_members(terminal, port):
    try:
        return ask(terminal, "GET", f"{port}/members").json()
    except httpx.TransportError:
        return None


def wait_for_leader(terminal, port, voters):
    def has_leader():
        members = ask_members(terminal, port)
        return members and members["voters"] == voters and members["leader"] in voters

    wait_until(has_leader, f"a leader among {voters}")


def bootstrap(terminal):
    wait_until(lambda: ask_members(terminal, 8001), "n1 answers")
    terminal.run(block(PAGE, "/bootstrap"))


def unexpected_lines(server):
    return [line for line in server.output().splitlines() if not line.startswith("INFO:")]


def test_three_members_replicate_and_the_leader_leaves(terminal):
    commands = start_commands()
    n1, n2, n3 = map(terminal.start, commands)
    bootstrap(terminal)
    n2.wait_for("n2 has joined")
    n3.wait_for("n3 has joined")
    assert [unexpected_lines(server) for server in (n1, n2, n3)] == [[], [], []]
    assert ask(terminal, "POST", "8002/bootstrap").status_code == 503, "it has a cluster"

    assert ask(terminal, "DELETE", "8001/raft?id=n3", token="theirs").status_code == 401
    assert ask(terminal, "POST", "8001/leave", token="theirs").status_code == 401

    terminal.run(block(PAGE, "/leave"))
    assert n1.wait(60) == 0
    assert "n1 has left the cluster" in n1.output()
    assert "Application shutdown complete" in n1.output()
    for port in (8002, 8003):
        wait_for_leader(terminal, port, ["n2", "n3"])
    terminal.run(block(PAGE, '{"colour":"red"}'))
    assert [unexpected_lines(server) for server in (n1, n2, n3)] == [[], [], []]

    assert ask(terminal, "POST", "8002/snapshot").status_code == 204
    assert list((terminal.directory / "n2/snapshots").iterdir())
    assert ask(terminal, "PUT", "8002/values/size?value=large").status_code == 204
    ask(terminal, "POST", "8003/leave").raise_for_status()
    assert n3.wait(60) == 0
    assert "n3 has left the cluster" in n3.output()
    wait_for_leader(terminal, 8002, ["n2"])
    assert n2.stop(signal.SIGINT) == 0

    again = terminal.start(commands[1])  # from its snapshot and the log behind it
    wait_for_leader(terminal, 8002, ["n2"])
    assert ask(terminal, "GET", "8002/values").json() == {"colour": "red", "size": "large"}
    assert again.stop(signal.SIGINT) == 0
    assert unexpected_lines(again) == []
    for server in (n2, n3):
        assert not re.search("Traceback|ERROR|WARNING", server.output())


def test_a_member_without_data_accepts_no_write_by_itself(terminal):
    """It may have lost its disk while the others are down."""
    terminal.start(start_commands()[0]).wait_for("n1 has no data")
    members = wait_until(lambda: ask_members(terminal, 8001), "n1 answers")
    assert members == {"leader": None, "voters": []}
    assert ask(terminal, "PUT", "8001/values/colour?value=red").status_code == 503


def test_an_empty_token_is_refused(terminal):
    """A request without the header would match it."""
    server = terminal.start(start_commands()[0].replace("TOKEN=ours", "TOKEN="))
    wait_until(lambda: not server.running or "startup complete" in server.output(), "the start")
    assert server.output() == "set TOKEN to the secret that all members share\n"
    assert server.wait(60) == 1


@pytest.mark.wide
@pytest.mark.parametrize("leaving", [0, 1], ids=["leader", "follower"])
def test_a_member_that_has_left_joins_again_at_its_next_start(terminal, leaving):
    commands = start_commands()
    servers = [terminal.start(command) for command in commands[:2]]
    bootstrap(terminal)
    servers[1].wait_for("n2 has joined")
    ask(terminal, "POST", f"{8001 + leaving}/leave").raise_for_status()
    assert servers[leaving].wait(60) == 0
    wait_for_leader(terminal, 8002 - leaving, [f"n{2 - leaving}"])
    ask(terminal, "PUT", f"{8002 - leaving}/values/colour?value=red").raise_for_status()

    terminal.start(commands[leaving])
    for port in (8001, 8002):
        wait_for_leader(terminal, port, ["n1", "n2"])
    assert ask(terminal, "GET", f"{8001 + leaving}/values").json() == {"colour": "red"}


@pytest.mark.wide
@pytest.mark.parametrize(
    "server",
    [
        "hypercorn examples.fastapi_raft:app --bind 127.0.0.1:8001",
        "granian examples.fastapi_raft:app --interface asgi --port 8001",
        "uvicorn examples.fastapi_raft:app --port 8001 --reload",
    ],
    ids=lambda server: server.split()[0],
)
def test_a_member_leaves_from_a_worker_process_of_its_server(terminal, server):
    commands = start_commands()
    n1 = terminal.start(commands[0].partition("uvicorn")[0] + server)
    bootstrap(terminal)
    terminal.start(commands[1]).wait_for("n2 has joined")
    ask(terminal, "POST", "8001/leave").raise_for_status()
    assert n1.wait(20) == 0
    wait_for_leader(terminal, 8002, ["n2"])


@pytest.mark.wide
def test_one_lost_disk_loses_no_write(terminal):
    commands = start_commands()
    n1, n2, n3 = map(terminal.start, commands)
    bootstrap(terminal)
    n2.wait_for("n2 has joined")
    n3.wait_for("n3 has joined")
    n3.stop(signal.SIGINT)
    ask(terminal, "PUT", "8001/values/colour?value=red").raise_for_status()
    n1.stop(signal.SIGKILL)
    n2.stop(signal.SIGKILL)
    shutil.rmtree(terminal.directory / "n2")

    terminal.start(commands[2])
    terminal.start(commands[1]).wait_for("n2 does not vote for n3")
    terminal.start(commands[0])
    for port in (8001, 8002, 8003):
        wait_for_leader(terminal, port, ["n1", "n2", "n3"])
    assert ask(terminal, "GET", "8002/values").json() == {"colour": "red"}
