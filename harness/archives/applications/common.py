"""What the applications share: their settings, the command line, and a member in the process."""

import asyncio
import dataclasses
import os
import sys
from contextlib import asynccontextmanager, closing, suppress
from datetime import datetime
from enum import Enum
from http import HTTPStatus
from http.client import HTTPConnection
from pathlib import Path

import uvicorn
from pydantic import BaseModel

from harness.processes.program import Program
from harness.waiting import TIMEOUT_SECONDS, until, wait_until
from rafthttp import Config, Node
from rafthttp.http import dial_tcp

PARTS = set(os.environ["ARCHIVE_PARTS"].split(","))
PORTS = [int(port) for port in os.environ["ARCHIVE_PORTS"].split(",")]
ADDRESS = f"127.0.0.1:{PORTS[0]}"
DATA = Path("data").absolute()
BACKUP = Path("backup.tar.gz")

_MEMBERS = [f"127.0.0.1:{number}" for number in (1, 2, 3)]
"""The addresses in the data. `dial` leads to the ports that the members really have."""

_AT_START = Path(__file__).parents[1] / "at_start"


def describe(value):
    """Return JSON with the classes, the order and the contents of a value."""
    name = type(value).__name__
    if value is None or type(value) in (bool, int, str):
        return value
    if isinstance(value, BaseModel) or dataclasses.is_dataclass(value):
        return {name: {field: describe(item) for field, item in vars(value).items()}}
    if isinstance(value, dict):
        return {name: [[describe(key), describe(item)] for key, item in value.items()]}
    if isinstance(value, list | tuple):
        return {name: [describe(item) for item in value]}
    if isinstance(value, datetime):
        return {name: value.isoformat()}
    return {name: value.name if isinstance(value, Enum) else str(value)}


async def eventually(ask, what):
    """Wait until an async function returns something true, and return that."""
    try:
        async with asyncio.timeout(TIMEOUT_SECONDS):
            while not (answer := await ask()):  # noqa: ASYNC110 - the member has no event for it
                await asyncio.sleep(0.02)
    except TimeoutError:
        raise AssertionError(f"did not happen in time: {what}") from None
    return answer


def start_command(*words):
    """Start the command `rafthttp`, with the clock of this process."""
    paths = os.pathsep.join([str(_AT_START), os.environ["PYTHONPATH"]])
    environment = os.environ | {"PYTHONPATH": paths, "RAFTHTTP_URL": f"http://{ADDRESS}"}
    return Program([sys.executable, "-m", "rafthttp", *words], env=environment)


async def run_command(*words):
    with start_command(*words) as program:
        assert await asyncio.to_thread(program.wait, TIMEOUT_SECONDS) == 0, words


@asynccontextmanager
async def running_command(*words, probe="/raft/readyz"):
    """Run a command that serves at `ADDRESS`, and wait until `probe` succeeds."""

    def is_ready():
        assert program.running, words
        with closing(HTTPConnection(ADDRESS)) as connection, suppress(OSError):
            connection.request("GET", probe)
            return connection.getresponse().status == HTTPStatus.OK

    with start_command(*words) as program:
        await asyncio.to_thread(wait_until, is_ready, "the member is ready")
        yield
        await asyncio.to_thread(program.shut_down)


async def restore_if_lost(*flags):
    if not DATA.exists() and BACKUP.exists():
        await run_command("restore", BACKUP, "--data-dir", DATA, *flags)


def make_member(machine, number):
    """Return one of three members."""
    tcp = dial_tcp()

    def dial(address, timeout):
        return tcp(f"127.0.0.1:{PORTS[_MEMBERS.index(address)]}", timeout)

    return Node(
        machine,
        id=f"n{number + 1}",
        address=_MEMBERS[number],
        members=_MEMBERS,
        data_dir=DATA / f"n{number + 1}",
        dial=dial,
        config=Config(trailing_logs=2),
        timeout=TIMEOUT_SECONDS,
    )


@asynccontextmanager
async def serving(node, port=PORTS[0]):
    """Run a node, and serve its endpoint."""
    config = uvicorn.Config(node.asgi, port=port, lifespan="off", log_config=None, access_log=False)
    server = uvicorn.Server(config)
    async with node:
        task = asyncio.create_task(server.serve())
        await until(lambda: server.started or task.done(), "the server listens")
        yield node
    server.should_exit = server.force_exit = True
    await task


class Operated:
    """The actions of an operator."""

    async def snapshot(self):
        await run_command("snapshot")

    async def backup(self):
        await run_command("backup", BACKUP)

    async def hold(self):
        await run_command("release", "hold")


class InProcess(Operated):
    """The actions on a member that runs in this process."""

    def __init__(self, node):
        self.node = node

    async def snapshot(self):
        await self.node.raft.snapshot()
