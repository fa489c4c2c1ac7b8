"""A daemon works when the real PyInstaller has bundled it, with no option for this package."""

import json
import os
import shutil
import sys
from importlib.metadata import version

import pytest

from harness.processes.program import Program
from harness.servers.ports import free_ports

pytestmark = pytest.mark.timeout(900)

VERSION = version("raft-http")

FIRST_RELEASE = """
from rafthttp import StateMachine, command, query

class Shop(StateMachine):
    prices: list[int]
    owner: str = "Ada Lovelace"

    @command
    def add(self) -> None:
        self.prices.append(450)

    @query
    def show(self) -> str:
        return f"{self.prices} {self.owner}"
"""

SECOND_RELEASE = """
from decimal import Decimal
from typing import Annotated
from rafthttp import Removed, StateMachine, Was, command, migration, query

def to_euros(cents: int) -> Decimal:
    return Decimal(cents) / 100

class Shop(StateMachine):
    version = 2
    prices: list[Annotated[Decimal, Was(int, convert=to_euros, version=2)]]
    owner: Annotated[str, Removed(into="surname")] = "Ada Lovelace"
    surname: str = ""

    @migration(version=2)
    def keep_surname(self) -> None:
        self.surname = self.owner.split()[-1]

    @command
    def add(self) -> None:
        self.prices.append(Decimal(1) if self.entry.version >= 2 else 450)

    @query
    def show(self) -> str:
        return f"{' '.join(map(str, self.prices))} {self.surname}"
"""

DAEMON = """
import json, queue, sys
from importlib.metadata import version
from importlib.util import find_spec
from urllib.request import urlopen

with open("starts", "a") as starts:
    print(*sys.argv[3:], file=starts)

from rafthttp import Client, Node
import first, second

address, data_dir, release, platform = sys.argv[1:]
Shop = {"first": first.Shop, "second": second.Shop}[release]
node = Node(Shop, address=address, members=[address], data_dir=data_dir)
runs = queue.SimpleQueue()

if platform == "macOS":  # a member does not fork there, so every trial needs a new process
    from rafthttp.interpreter import bare_fork
    bare_fork._PLATFORM = "darwin"

@node.task
def greet(name: str):
    runs.put(f"task {name}")

@node.job(cron="0 3 * * *", timezone="Europe/Berlin")
def at_night(lock, due):
    pass

@node.job
def watch(lock):
    runs.put("job")

async def fetch_dashboard():
    import httpx
    from rafthttp.admin import admin_app

    transport = httpx.ASGITransport(admin_app(node, allow=()))
    async with httpx.AsyncClient(transport=transport, base_url="http://localhost") as browser:
        paths = ("/", "/dashboard.js", "/dashboard.css", "/metrics")
        return [(await browser.get(path)).status_code for path in paths]

with node.in_thread(listen=address) as member, Client(node, timeout=120) as client:
    member.run(node.read())
    client.call(Shop.add)
    client.enqueue(greet, "ada")
    with client.lock("count"):
        count = client.cache.incr("starts")
    awaited = {"job", "task ada"}
    while awaited:
        awaited.discard(runs.get(timeout=120))
    member.run(node.raft.snapshot())
    print(json.dumps({
        "state": client.call(Shop.show),
        "count": count,
        "probe": urlopen(f"http://{address}/raft/healthz").status,
        "dashboard": find_spec("starlette") and member.run(fetch_dashboard()),
        "version": version("raft-http"),
        "unused": [name for name in ("celery", "django", "pytest") if find_spec(name)],
    }))
"""

EXTRAS = (
    "aiohttp httptools httpx prometheus_client pydantic sortedcontainers starlette uvicorn uvloop"
)
WITHOUT_EXTRAS = [f"--exclude-module={name}" for name in EXTRAS.split()]
"""These options stand for an environment that lacks the extras."""


@pytest.mark.parametrize(
    ("options", "executable", "dashboard"),
    [([], "daemon/daemon", [200] * 4), (["--onefile", *WITHOUT_EXTRAS], "daemon", None)],
    ids=["a folder with all extras", "one file without extras"],
)
def test_a_bundled_daemon_restarts_and_migrates(tmp_path, options, executable, dashboard):
    sources = tmp_path / "sources"
    sources.mkdir()
    for name, text in {"first": FIRST_RELEASE, "second": SECOND_RELEASE, "daemon": DAEMON}.items():
        (sources / f"{name}.py").write_text(text)
    environment = os.environ | {"HOME": str(tmp_path)}
    build = [sys.executable, "-m", "PyInstaller", f"--distpath={tmp_path}", *options, "daemon.py"]
    Program.run(build, cwd=sources, env=environment, check=True)
    shutil.rmtree(sources)
    address = f"127.0.0.1:{free_ports(1)[0]}"

    def run(data_dir, release, platform="Linux"):
        command = [tmp_path / executable, address, data_dir, release, platform]
        report = json.loads(Program.check_output(command, cwd=tmp_path, env=environment))
        changing = report.pop("state"), report.pop("count")
        assert report == {"probe": 200, "dashboard": dashboard, "version": VERSION, "unused": []}
        return changing

    assert run("data", "first") == ("[450] Ada Lovelace", 1)
    assert run("data", "first") == ("[450, 450] Ada Lovelace", 2)
    shutil.copytree(tmp_path / "data", tmp_path / "copy")
    assert run("data", "second") == ("4.5 4.5 1 Lovelace", 3)
    assert run("copy", "second", "macOS") == ("4.5 4.5 1 Lovelace", 3)
    assert run("data", "second") == ("4.5 4.5 1 1 Lovelace", 4)
    starts = (tmp_path / "starts").read_text().splitlines()
    assert len(starts) == 5, "no trial has run the daemon's script"
