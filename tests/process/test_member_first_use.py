"""A sole member under `rafthttp member -- COMMAND` activates a release only when it is used."""

import subprocess
import sys

import pytest

from harness.releases import ROOT, Library
from harness.servers.ports import free_ports
from harness.waiting import TIMEOUT_SECONDS

APP = """
from rafthttp import Client, Node, StateMachine, command
class Shop(StateMachine):
    orders: list[str]
    #new audit: list[str]
    @command
    def order(self, item: str) -> None:
        self.orders.append(item)
        #new self.audit.append(item)
    #new @command
    #new def note(self, text: str) -> None: self.audit.append(text)
node = Node(Shop)
client = Client(node)
"""
SCRIPT = """
import asyncio
from app import Shop, client, node
{blocking}
async def main():
    async with node:
        {guest}
        print(vars(await node.read()))
asyncio.run(main())
"""
WEB = """
import asyncio, os, signal
from contextlib import asynccontextmanager
from starlette.applications import Starlette
from app import node
async def end_once_active():
    while (await node.overview()).servers[0].report.release.is_waiting:
        await asyncio.sleep(0.1)
    print("active", flush=True)
    os.kill(os.getpid(), signal.SIGTERM)
@asynccontextmanager
async def lifespan(_):
    await node.read()
    task = asyncio.create_task(end_once_active())
    yield
    await task
app = node.mount(Starlette(lifespan=lifespan))
"""


def run(directory, *words, is_new=True):
    (directory / "app.py").write_text(APP.replace("#new ", "") if is_new else APP)
    environment = Library("today", ROOT / "src").environment(directory)
    done = subprocess.run(
        [sys.executable, "-m", "rafthttp", "member", "app:node", "--", sys.executable, *words],
        cwd=directory,
        env=environment | {"RAFTHTTP_DATA_DIR": str(directory / "data")},
        capture_output=True,
        text=True,
        timeout=2 * TIMEOUT_SECONDS,
        check=False,
    )
    print(done.stderr)  # shown on a failure
    return done.returncode, done.stdout.strip()


def script(blocking="", guest=""):
    return "-c", SCRIPT.format(blocking=blocking, guest=guest)


@pytest.fixture
def site(tmp_path):
    assert run(tmp_path, *script("client.call(Shop.order, 'tea')"), is_new=False)[0] == 0
    return tmp_path


def test_the_old_release_starts_after_a_failed_migration(site):
    failure = "await node.read(); await asyncio.sleep(3); raise LookupError"
    assert run(site, *script("client.cache.set('key', 1)", failure)) == (1, "")
    again = run(site, *script("print(client.cache.get('key'))"), is_new=False)
    assert again == (0, "1\n{'orders': ['tea']}")


@pytest.mark.parametrize(
    "use",
    [
        {"blocking": "client.call(Shop.order, 'cups')"},
        {"blocking": "client.call(Shop.note, 'cups')"},
        {"guest": "await node.call(Shop.note, 'cups')"},
    ],
    ids=["old command", "new command", "new command of a guest"],
)
def test_the_first_call_runs_under_the_new_release(site, use):
    assert run(site, *script(**use))[0] == 0
    assert "'audit': ['cups']" in run(site, *script())[1]


def test_a_web_worker_activates_the_release_without_a_call(site):
    (site / "web.py").write_text(WEB)
    (port,) = free_ports(1)
    assert run(site, "-m", "uvicorn", "web:app", "--port", str(port))[1] == "active"
