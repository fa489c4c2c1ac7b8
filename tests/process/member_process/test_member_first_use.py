"""A sole member under `rafthttp member -- COMMAND` activates a release only when it is used."""

import signal
import sys

import pytest

from harness.hosts import Hosts, Server, gunicorn, kill, supervised, uvicorn
from harness.processes.program import Program
from harness.releases.library import ROOT, Library
from harness.servers.ports import free_ports
from harness.waiting import TIMEOUT_SECONDS, wait_until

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
    done = Program.run(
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
    failure = "await node.read(); print((await node.overview()).detail); raise LookupError"
    code, detail = run(site, *script("client.cache.set('key', 1)", failure))
    assert (code, "when it is first used" in detail) == (1, True)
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


def test_the_old_release_starts_after_a_lifespan_that_has_failed(site):
    failure = "    print((await node.overview()).detail, flush=True); raise LookupError\n"
    (site / "web.py").write_text(WEB.replace("    task = ", f"{failure}    task = "))
    (port,) = free_ports(1)
    assert "when it is first used" in run(site, "-m", "uvicorn", "web:app", "--port", str(port))[1]
    assert run(site, *script(), is_new=False) == (0, "{'orders': ['tea']}")


NODE = "node = Node(Ledger)"
FIELD = "    job_pids: list[int]\n"
NEW_FIELD = f"{FIELD}    audit: list[str]\n"
ACTIVE = "the new release is active"
JOB = """
node.wsgi(lambda environ, start_response: [])  # so the member runs the jobs at once
@node.job(every=1)
async def note(lock, due):
    await node.call(Ledger.note_run, 1)
    print("the job has run")
"""
REPORT = """
import asyncio
from shared import node
async def main():
    async with node:
        await node.read()
        print((await node.overview()).detail)
asyncio.run(main())
"""
FAILING_BOOT = """
import os, time
print("a new worker boots")
while not os.path.exists("fail"):
    time.sleep(0.02)
import missing
import threaded
"""


@pytest.fixture
def server():
    return gunicorn("--timeout", "600", "--graceful-timeout", "600", workers=1)


@pytest.fixture
def host(tmp_path, server):
    """Return a host that serves with one write, and has the files of the next release."""
    with Hosts(tmp_path, supervised(server), size=1, starts=False) as (only,):
        (only.code / "manage.py").unlink()
        only.start()
        only.wait_ready()
        only.write("a")
        only.edit("shared.py", FIELD, NEW_FIELD)
        yield only


def set_limit(host, name, seconds):
    setting = f"from rafthttp.node.member_process import first_use\nfirst_use.{name} = {seconds}"
    host.edit("shared.py", NODE, f"{setting}\n{NODE}")


def is_unused(host):
    return "when it is first used" in host.run("-c", REPORT).stdout


def write_by_script(host, text, seconds):
    client = f"rafthttp.Client(node, timeout={seconds})"
    return host.run("-c", f"from shared import *; {client}.call(Ledger.write, {text!r})")


def test_the_old_release_starts_after_a_reload_whose_workers_did_not_boot(host):
    set_limit(host, "_COMMANDS_SECONDS", 600)
    host.edit("flask_app.py", "import threaded\n", FAILING_BOOT)
    host.send(signal.SIGHUP)
    host.wait_for_output("a new worker boots")
    assert "TimedOutError" in write_by_script(host, "held back", 1).stderr
    (host.code / "fail").touch()
    host.wait_ended()
    host.edit("flask_app.py", FAILING_BOOT, "import threaded\n")
    host.edit("shared.py", NEW_FIELD, FIELD)
    host.start()
    host.wait_ready()
    assert (host.read(), ACTIVE in host.output()) == (["a"], False)


@pytest.mark.parametrize("boots", [True, False])
def test_commands_go_on_once_a_worker_has_booted_or_the_time_is_over(host, boots):
    set_limit(host, "_COMMANDS_SECONDS", 600 if boots else 2)
    if not boots:
        host.edit("flask_app.py", "import threaded\n", FAILING_BOOT)
    host.send(signal.SIGHUP)
    host.wait_for_output("Hang up")
    assert write_by_script(host, "b", TIMEOUT_SECONDS).returncode == 0
    host.wait_for_output(ACTIVE)
    (host.code / "fail").touch()


@pytest.mark.parametrize("server", [uvicorn(workers=1)])
def test_an_old_asgi_worker_leaves_the_release_unused(host, server):
    host.stop()
    host.edit("shared.py", NEW_FIELD, FIELD)
    script = 'trap "" HUP; "$@" & echo $! > pid; wait; exec sleep 600'
    host.start(supervised(Server(("sh", "-c", script, "sh", *server.command), 0)))
    host.wait_ready()
    host.edit("shared.py", FIELD, NEW_FIELD)
    host.send(signal.SIGHUP)
    host.wait_for_output("jobs and tasks wait")
    host.wait_ready()
    assert is_unused(host)
    host.write("b")
    kill(int((host.code / "pid").read_text()))
    wait_until(lambda: is_unused(host))


def test_jobs_wait_for_a_migration_but_not_for_a_visitor(host, server):
    host.stop()
    set_limit(host, "_JOBS_SECONDS", 600)
    host.edit("shared.py", NODE, NODE + JOB)
    migration = '"$1" -c "import flask_app"; echo migrates; until [ -e done ]; do sleep 0.1; done'
    host.start(
        supervised(Server(("sh", "-c", f'{migration}; exec "$@"', "sh", *server.command), 1))
    )
    host.wait_for_output("migrates")
    assert is_unused(host)
    (host.code / "done").touch()
    host.wait_for_output("the job has run")
    host.wait_for_output(ACTIVE)


def test_jobs_do_not_wait_for_ever_under_a_command_without_workers(host):
    host.stop()
    set_limit(host, "_JOBS_SECONDS", 1)
    host.edit("shared.py", NODE, NODE + JOB)
    host.start(supervised(Server(("sleep", "600"), 0)))
    host.wait_for_output("jobs and tasks wait at most 1 s")
    host.wait_for_output("the job has run")
