"""Each mistake, in each way to start, ends with its cause: once, and in the last lines."""

import os
import re
import socket
import sys
from contextlib import ExitStack, suppress
from typing import NamedTuple

import httpx
import pytest

from harness.processes.program import Program
from harness.servers.ports import free_ports
from harness.waiting import wait_until

SEATS = """\
from rafthttp import Node, StateMachine, command
{line}

class Seats(StateMachine):
    taken: {kind}

    @command
    def book(self, seat: str) -> None:
        self.taken[seat] = {value}

node = Node(Seats)

@node.task
def remind() -> None:
    pass

"""
FILES = {
    "web.py": """\
from starlette.applications import Starlette
from seats import node
app = node.mount(Starlette())
number = 5
""",
    "pages.py": """\
from seats import node
def hello(environ, start_response):
    start_response("200 OK", [])
    return []
app = node.wsgi(hello)
number = 5
""",
    "settings.py": """\
SECRET_KEY, DEBUG, WSGI_APPLICATION = "test", True, "pages.app"
ROOT_URLCONF, urlpatterns = "settings", []
""",
    "block.py": """\
import asyncio
from seats import Seats, node
async def main():
    async with node:
        await node.call(Seats.book, "A1")
asyncio.run(main())
""",
    "daemon.py": """\
import sys
from seats import node
with node.in_thread(listen=sys.argv[1]):
    pass
""",
    "cluster.py": """\
import asyncio, sys
from rafthttp.testing import TestCluster
async def main(app, port):
    async with TestCluster(app, ports=range(int(port), int(port) + 3)):
        pass
asyncio.run(main(*sys.argv[1:]))
""",
}


class Way(NamedTuple):
    """A command line.

    Attributes:
        lines_after: how many lines the server or `TestCluster` adds behind the cause.
        processes: how many processes of the server each report the cause.
        ends: false if the server goes on after a failed start of the node.
    """

    command: str
    lines_after: int = 0
    processes: int = 1
    ends: bool = True


OWN_WAYS = {
    "dev": Way("-m rafthttp dev {asgi} --port {port}"),
    "dev-workers": Way("-m rafthttp dev {asgi} --port {port} --workers 2"),
    "dev-wsgi": Way("-m rafthttp dev {wsgi} --port {port}"),
    "test-cluster": Way("cluster.py {asgi} {port}", 1),
    "member": Way("-m rafthttp member {node} --listen 127.0.0.1:{port}"),
    "worker": Way("-m rafthttp worker {node}"),
    "async-with": Way("block.py"),
    "in-thread": Way("daemon.py 127.0.0.1:{port}"),
}
SERVERS = {
    "uvicorn": Way("-m uvicorn {asgi} --port {port}", 2),
    "uvicorn-reload": Way("-m uvicorn {asgi} --port {port} --reload", 2, ends=False),
    "uvicorn-workers": Way("-m uvicorn {asgi} --port {port} --workers 2", 8, 2, ends=False),
    "gunicorn": Way("-m gunicorn {wsgi} -b 127.0.0.1:{port} --no-control-socket", ends=False),
    "gunicorn-asgi": Way(
        "-m gunicorn {asgi} -b 127.0.0.1:{port} --no-control-socket"
        " -k uvicorn.workers.UvicornWorker",
        8,
    ),
    "runserver": Way("-m django runserver {port} --settings settings", 2, ends=False),
}
WAYS = OWN_WAYS | SERVERS

# What the cause must say.
WRONG_TARGETS = {"module": r"module (named ')?seat\b", "attribute": r"\bapq\b", "object": ":number"}
IN_THE_CODE = {
    "package": "No module named 'stripey'",
    "bug": "division by zero",
    "exit": "set DATABASE_URL$",
    "syntax": "invalid syntax",
    "class": "is or has a set",
}
OF_THE_NODE = {
    "setting": "a TLS certificate and its key go together",
    "data": r"Seats\.taken has another type",
}
OTHERS = {"port": "(?i)address already in use", "trust": "RAFTHTTP_TRUST: entry 1 is not a network"}
CAUSES = WRONG_TARGETS | IN_THE_CODE | OF_THE_NODE | OTHERS


def applies(way, mistake):
    """Return whether a way can have a mistake, and whether this package reports it."""
    command = WAYS[way].command
    if way in SERVERS:  # a server binds its port and imports the application by itself
        return mistake in OF_THE_NODE
    if mistake in WRONG_TARGETS:
        return any(target in command for target in ("{asgi}", "{wsgi}", "{node}"))
    if mistake == "exit":  # the others print no traceback for it
        return way in ("dev", "test-cluster")
    if mistake in ("setting", "trust"):  # a local cluster ignores the variables for TLS
        return way.startswith(("dev", "test-cluster")) == (mistake == "trust")
    if mistake == "data":  # these begin with empty directories, or leave the data to the member
        return not way.startswith(("dev", "test-cluster", "worker"))
    return mistake != "port" or "{port}" in command


def make(mistake, directory, environment, words):
    """Write the application with a mistake, or put it into the variables or the command."""
    parts = {"line": "", "kind": "dict[str, str]", "value": "seat"}
    if mistake == "data":
        (directory / "seats.py").write_text(SEATS.format(**parts))
        Program.run([sys.executable, "block.py"], cwd=directory, env=environment, check=True)
    parts |= {
        "package": {"line": "import stripey"},
        "bug": {"line": "1 / 0"},
        "exit": {"line": "raise SystemExit('SET database_url'.swapcase())"},
        "syntax": {"line": "not Python at all"},
        "class": {"kind": "set[str]"},
        "data": {"kind": "dict[str, int]", "value": "1"},
    }.get(mistake, {})
    (directory / "seats.py").write_text(SEATS.format(**parts) + "number = 5\n")
    if mistake == "setting":
        environment["RAFTHTTP_TLS_CERT"] = "missing.pem"
    if mistake == "trust":
        environment["RAFTHTTP_TRUST"] = "everybody"
    for kind in ("asgi", "wsgi", "node"):
        module, _, attribute = words[kind].partition(":")
        words[kind] = {
            "module": f"seat:{attribute}",
            "attribute": f"{module}:apq",
            "object": f"{module}:number",
        }.get(mistake, words[kind])


def output_of(way, mistake, directory):
    for name, code in FILES.items():
        (directory / name).write_text(code)
    environment = {
        **os.environ,
        "PYTHONUNBUFFERED": "1",
        "PYTHONDONTWRITEBYTECODE": "1",  # `seats.py` changes within a second
        "RAFTHTTP_DATA_DIR": str(directory / "data"),
    }
    port = free_ports(3)[0]
    words = {"asgi": "web:app", "wsgi": "pages:app", "node": "seats:node", "port": port}
    make(mistake, directory, environment, words)
    command = [sys.executable, *way.command.format(**words).split()]
    with ExitStack() as stack:
        if mistake == "port":
            stack.enter_context(socket.create_server(("127.0.0.1", port)))
        program = Program(command, cwd=directory, env=environment, log=directory / "log")
        stack.enter_context(program)
        if way.ends:
            assert program.wait(120) != 0, program.output()
            return program.output()

        def has_reported():
            with suppress(httpx.TransportError):  # under WSGI, a request starts the member
                httpx.get(f"http://127.0.0.1:{port}/", timeout=1, trust_env=False)
            return re.search(CAUSES[mistake], output := program.output()) and output

        output = wait_until(has_reported, "the cause")
        program.stop()
        return output


@pytest.mark.parametrize(
    ("way", "mistake"), [(way, one) for way in WAYS for one in CAUSES if applies(way, one)]
)
def test_a_mistake_ends_with_its_cause(way, mistake, tmp_path):
    output = output_of(WAYS[way], mistake, tmp_path)
    lines = [line for line in output.splitlines() if line.strip() and "GET / HTTP" not in line]
    with_cause = [number for number, line in enumerate(lines) if re.search(CAUSES[mistake], line)]
    assert 1 <= len(with_cause) <= WAYS[way].processes, output
    assert len(lines) - 1 - with_cause[-1] <= WAYS[way].lines_after, output

    files = re.findall(r'File "(.*)", line \d+', output)
    if mistake in IN_THE_CODE:
        assert sum(file.endswith("seats.py") for file in files) == 1, output
    is_script = not WAYS[way].command.startswith("-m")
    if is_script:  # Python prints the traceback, with the package's frames that the script calls
        assert sum("rafthttp" in file.split(os.sep) for file in files) <= 2, output
    else:
        assert all(file.startswith(str(tmp_path)) for file in files), output


def test_a_worker_names_a_mistyped_lifespan(tmp_path):
    output = output_of(Way("-m rafthttp worker {node} --lifespan web:apq"), "none", tmp_path)
    (line,) = output.splitlines()
    assert "--lifespan names no application: module 'web' has no attribute 'apq'" in line


def test_a_member_names_a_command_that_has_failed(tmp_path):
    command = f"-m rafthttp member {{node}} -- {sys.executable} -m uvicorn {{asgi}} --port {{port}}"
    output = output_of(Way(command), "port", tmp_path)
    assert "address already in use" in output
    assert re.search("the command has failed with the exit code [1-9]", output.splitlines()[-1])


def test_a_member_names_the_signal_that_has_killed_its_command(tmp_path):
    (tmp_path / "killed.sh").write_text("kill -KILL $$")  # it can print nothing, as without memory
    output = output_of(Way("-m rafthttp member {node} -- sh killed.sh"), "none", tmp_path)
    assert "the command was ended by signal 9" in output.splitlines()[-1]


def test_a_cause_that_is_too_long_for_one_line_is_printed_whole(tmp_path):
    text = "\n".join(f"SETTING_{number} is missing" for number in range(300))
    (tmp_path / "checked.py").write_text(f"TEXT = {text!r}\nraise ValueError(TEXT)")
    output = output_of(Way("-m rafthttp member checked:node"), "none", tmp_path)
    assert text in output
    assert "did not start: ValueError: SETTING_0 is missing" in output.splitlines()[-1]
