"""A node without settings keeps its data, and no program of its application gets other data."""

import re
import shutil
import urllib.request
from pathlib import Path

import pytest

from harness.pages import Terminal
from harness.waiting import wait_until
from rafthttp.raft.errors import DirectoryInUseError
from rafthttp.raft.storage.lock import DirectoryLock

STATE = """
from rafthttp import Client, Node, StateMachine, command

class Count(StateMachine):
    n: int

    @command
    def up(self) -> int:
        self.n += 1
        return self.n

def serve(node):
    from starlette.applications import Starlette
    from starlette.responses import JSONResponse
    from starlette.routing import Route

    async def up(request):
        return JSONResponse(await node.call(Count.up))

    return node.mount(Starlette(routes=[Route("/", up)]))

def create():
    return serve(Node(Count))

def make_node():
    return Node(Count)

async def count(node):
    async with node:
        print(await node.call(Count.up))
"""
FILES = {
    "state": STATE,
    "shop": "from state import *\nnode = Node(Count)\nother = Node(Count)\napp = serve(node)",
    "factory": "import state\ndef create(): return state.create()\ndef second(): return create()",
    "made": "from state import *\nnode = make_node()\napp = serve(node)",
    "site_wsgi": """
from state import *
node = Node(Count)
client = Client(node)
def view(environ, start_response):
    start_response("200 OK", [])
    return [b"%d" % client.call(Count.up)]
app = node.wsgi(view)
""",
    "cron": """
import asyncio, pkgutil, state, sys
asyncio.run(state.count(pkgutil.resolve_name(sys.argv[1])))
""",
    "call": "from shop import *\nwith Client(node) as client: print(client.call(Count.up))",
    "scratch": """
import asyncio
from state import *
async def main(): await count(Node(Count))
asyncio.run(main())
""",
    "test_shop": """
import unittest
from starlette.testclient import TestClient
from shop import app
class Test(unittest.TestCase):
    def test(self):
        with TestClient(app) as client:
            assert client.get("/").json() == 1
if __name__ == "__main__":
    Test().test()
""",
    "block": "from shop import *\nwith node, Client(node) as client: print(client.call(Count.up))",
}
GUNICORN = "gunicorn -b 127.0.0.1:8000"
SUPERVISED = "rafthttp member shop:node -- uvicorn shop:app"
CRON = "python cron.py shop:node"
NAMED = re.compile(r"keeps this node's data in (\S+)\. ")
ADVISED = re.compile(r"`RAFTHTTP_DATA_DIR=(.*?)`")


@pytest.fixture
def terminal(tmp_path):
    (release := tmp_path / "releases/1").mkdir(parents=True)
    for name, text in FILES.items():
        (release / f"{name}.py").write_text(text)
    with Terminal(release) as terminal:
        yield terminal


def count(terminal, server):
    """Start a server, and return its first count and the directory that it names."""
    running = terminal.start(server)
    terminal.ready("127.0.0.1:8000", path="/raft/healthz")
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    with opener.open(terminal.local("http://127.0.0.1:8000/")) as response:
        number = int(response.read())
    directory = wait_until(lambda: NAMED.search(running.output()))[1]
    running.stop()
    return number, directory


def is_free(directory):
    try:
        DirectoryLock.acquire(directory).release()
    except DirectoryInUseError:
        return False
    return True


def run(terminal, command, exit_code=0):
    output = terminal.run(f"$ ({command})", exit_code=exit_code)
    return re.sub(r".* was blocked for .*\n", "", output)  # a member's warning on a busy machine


def first_line(terminal, command):
    return run(terminal, command).splitlines()[0]


@pytest.mark.parametrize(
    "servers",
    [
        ("uvicorn shop:app", SUPERVISED, "RAFTHTTP_WORKERS=1 uvicorn shop:app --workers 2"),
        (
            f"{GUNICORN} -w 2 site_wsgi:app",
            f"rafthttp member site_wsgi -- {GUNICORN} site_wsgi:app",
            f"{GUNICORN} --preload site_wsgi:app",
        ),
        (
            "uvicorn --factory factory:create",
            f"{GUNICORN} -k uvicorn.workers.UvicornWorker 'factory:create()'",
        ),
    ],
    ids=["ASGI", "WSGI", "factory"],
)
def test_each_way_to_serve_an_application_goes_on_in_one_named_directory(terminal, servers):
    numbers, directories = zip(*(count(terminal, server) for server in servers), strict=True)
    assert numbers == (1, 2, 3)[: len(servers)]
    assert len(set(directories)) == 1
    wait_until(lambda: is_free(Path(directories[0])))  # the member outlives its server a moment


def test_another_caller_of_a_factory_is_refused_until_it_says_which_data_it_means(terminal):
    _, old = count(terminal, "uvicorn --factory factory:create")
    refusal = run(terminal, "timeout 60 uvicorn --factory state:create", 3)
    assert f"{old} has data" in refusal
    assert f"{old} has data" in run(terminal, "python cron.py made:node", 1)
    assert first_line(terminal, f"RAFTHTTP_DATA_DIR={old} python cron.py made:node") == "2"
    state = terminal.directory / "state.py"
    state.write_text(STATE.replace("Count", "Number"))
    assert f"{old} has data" in run(terminal, "timeout 60 uvicorn --factory factory:create", 3)


def test_each_node_has_its_own_data(terminal):
    shutil.copy(terminal.directory / "made.py", terminal.directory / "twin.py")
    for target in ("shop:node", "shop:other", "made:node"):
        assert first_line(terminal, f"python cron.py {target}") == "1"
    own = ADVISED.findall(run(terminal, "python cron.py twin:node", 1))[-1]
    assert first_line(terminal, f"RAFTHTTP_DATA_DIR={own} python cron.py twin:node") == "1"
    for target in ("shop:other", "made:node", "twin:node"):
        assert first_line(terminal, f"python cron.py {target}") == "2"


def test_a_node_keeps_its_data_through_edits_of_its_module(terminal):
    assert first_line(terminal, CRON) == "1"
    edits = ("new = Node(Count)\nnode = Node(\n  Count, path='/a'\n)", "node = make_node()")
    for number, text in enumerate(edits, 2):
        (terminal.directory / "shop.py").write_text(f"from state import *\n{text}")
        assert first_line(terminal, CRON) == str(number)


def test_a_renamed_node_in_the_next_release_is_refused(terminal, tmp_path):
    deploy(tmp_path / "current", tmp_path / "releases/1")
    old = NAMED.search(run(terminal, CRON))[1]
    deploy(tmp_path / "current", tmp_path / "releases/2")
    terminal.directory = tmp_path / "releases/2"
    (terminal.directory / "shop.py").write_text("from state import *\nraft = Node(Count)")
    assert f"{old} has data" in run(terminal, "python cron.py shop:raft", 1)


def test_a_renamed_module_is_refused_until_it_names_its_data(terminal):
    assert first_line(terminal, CRON) == "1"
    (terminal.directory / "shop.py").rename(terminal.directory / "store.py")
    old, _ = ADVISED.findall(run(terminal, "python cron.py store:node", 1))
    assert first_line(terminal, f"RAFTHTTP_DATA_DIR={old} python cron.py store:node") == "2"


def test_programs_without_a_file_stay_in_memory(terminal):
    (terminal.directory / "typed").write_text(
        "from state import *\n"
        "for node in Node(Count), make_node():\n"
        "    with node.in_thread(), Client(node) as client: print(client.call(Count.up))\n"
    )
    for command in ('python -c "$(cat typed)"', 'python -c "$(cat typed)"', "python - <typed"):
        assert run(terminal, command) == "1\n1\n"


def test_tests_and_the_nodes_of_a_scripts_functions_stay_in_memory(terminal):
    assert first_line(terminal, CRON) == "1"
    for runner in ("-m pytest -q -p no:schemathesis", "-m unittest", ""):
        run(terminal, f"python {runner} test_shop.py")
    for script in ("scratch.py", "scratch.py", "block.py"):
        assert run(terminal, f"python {script}") == "1\n"
    assert first_line(terminal, CRON) == "2"


def deploy(link, release):
    if not release.exists():
        shutil.copytree(release.with_name("1"), release)
    link.unlink(missing_ok=True)
    link.symlink_to(release)


@pytest.mark.parametrize(
    ("link_name", "command"),
    [
        ("current", "cd {} && env -u PWD python cron.py shop:node"),  # as systemd starts it
        ("releases/live", "cd {} && env -u PWD python cron.py shop:node"),
        ("far/away/shop", "cd {} && python cron.py shop:node"),
        ("far/away/shop", "cd / && PYTHONPATH={} python -m cron shop:node"),
    ],
)
def test_a_release_behind_a_moved_link_finds_the_same_data(terminal, tmp_path, link_name, command):
    (link := tmp_path / link_name).parent.mkdir(parents=True, exist_ok=True)
    for number, release in enumerate("121", 1):
        deploy(link, tmp_path / "releases" / release)
        assert first_line(terminal, command.format(link)) == str(number)
    assert first_line(terminal, command.format(tmp_path / "releases/2")) == "4"


@pytest.mark.parametrize("release", ["2", "20261224030001", "v1.2.0", "3f9c2ab"])
def test_a_release_whose_link_is_out_of_sight_is_refused(terminal, tmp_path, release):
    old = NAMED.search(run(terminal, CRON))[1]
    terminal.directory = shutil.copytree(terminal.directory, tmp_path / "releases" / release)
    assert f"{old} has data" in run(terminal, CRON, 1)
    assert first_line(terminal, f"RAFTHTTP_DATA_DIR={old} {CRON}") == "2"


def test_a_release_that_has_got_data_of_its_own_before_the_link_is_refused(terminal, tmp_path):
    deploy(tmp_path / "current", tmp_path / "releases/1")
    old = NAMED.search(run(terminal, CRON))[1]
    terminal.directory = shutil.copytree(terminal.directory, tmp_path / "releases/next")
    new = NAMED.search(run(terminal, CRON))[1]
    deploy(tmp_path / "current", terminal.directory)
    assert f"both {old} and {new}" in run(terminal, CRON, 1)
    shutil.rmtree(new)
    assert first_line(terminal, CRON) == "2"


@pytest.mark.parametrize("home", ["$PWD/shop.py", "relative"])
def test_a_node_without_a_place_for_its_data_is_refused(terminal, home):
    for command in (CRON, "timeout 60 rafthttp member shop:node"):
        assert "Set RAFTHTTP_DATA_DIR" in run(terminal, f"XDG_STATE_HOME={home} {command}", 1)
    assert first_line(terminal, f"XDG_STATE_HOME={home} RAFTHTTP_DATA_DIR=data {CRON}") == "1"


@pytest.mark.parametrize("server", ["uvicorn shop:app", SUPERVISED])
def test_a_script_with_other_data_than_the_running_member_is_refused(terminal, tmp_path, server):
    settings = f"RAFTHTTP_DATA_DIR={tmp_path}/data RAFTHTTP_ADDRESS=127.0.0.1:8000"
    settings += " RAFTHTTP_MEMBERS=127.0.0.1:8000"
    running = terminal.start(f"{settings} {server}")
    terminal.ready("127.0.0.1:8000")
    for others in ("", "RAFTHTTP_DATA_DIR=wrong", f"XDG_STATE_HOME={tmp_path}/state"):
        assert "Call `Client(node)`" in run(terminal, f"{others} {CRON}", 1)
    assert first_line(terminal, f"{settings} python call.py") == "1"
    assert first_line(terminal, "python cron.py shop:other") == "1"
    assert first_line(terminal, f"RAFTHTTP_ROLE=member RAFTHTTP_DATA_DIR=own {CRON}") == "1"
    running.stop()
    assert first_line(terminal, f"RAFTHTTP_DATA_DIR=own {CRON}") == "2"


def test_a_start_that_lacks_the_directory_of_the_last_one_is_refused(terminal):
    named = f"RAFTHTTP_DATA_DIR=data {CRON}"
    assert first_line(terminal, named) == "1"
    for command in ("timeout 60 rafthttp member shop:node", CRON):
        refusal = run(terminal, command, 1)
        assert f"last ran from {terminal.directory}/data," in refusal
    assert run(terminal, named) == "2\n"
    assert first_line(terminal, f"RAFTHTTP_DATA_DIR={ADVISED.findall(refusal)[-1]} {CRON}") == "1"
    assert first_line(terminal, CRON) == "2"


def test_a_member_without_an_application_that_lacks_its_last_directory_is_refused(terminal):
    member = "rafthttp member --listen 127.0.0.1:8100"
    run(terminal, f"RAFTHTTP_DATA_DIR=data {member} --chdir .. -- true")
    assert f"last ran from {terminal.directory}/data," in run(terminal, f"{member} -- true", 1)


def test_a_script_is_pointed_to_a_client_if_the_server_has_its_directory(terminal):
    terminal.start("uvicorn shop:app").wait_for("keeps this node's data")
    assert "`Client(node)`" in run(terminal, CRON, 1)


def test_a_script_without_settings_reaches_the_member_of_the_default_directory(terminal):
    terminal.start(SUPERVISED)
    terminal.ready("127.0.0.1:8000", path="/raft/healthz")
    assert [first_line(terminal, command) for command in (CRON, "python call.py")] == ["1", "2"]


def test_a_member_is_refused_while_writes_for_its_cluster_are_in_the_default_directory(terminal):
    address = "RAFTHTTP_ADDRESS=127.0.0.1:8000"
    directory = NAMED.search(run(terminal, f"{address} {CRON}"))[1]
    command = f"{address} RAFTHTTP_MEMBERS=127.0.0.1:8000 RAFTHTTP_DATA_DIR={{}} {CRON}"
    assert f"{directory} has writes that data lacks" in run(terminal, command.format("data"), 1)
    assert first_line(terminal, command.format(directory)) == "2"


def test_a_member_among_other_hosts_is_refused_while_the_default_directory_has_writes(terminal):
    directory = NAMED.search(run(terminal, CRON))[1]
    run(terminal, "rafthttp secret secret.txt")
    settings = "RAFTHTTP_ADDRESS=127.0.0.1:8000 RAFTHTTP_MEMBERS=127.0.0.1:8000,other.invalid:1"
    settings += " RAFTHTTP_DATA_DIR=data RAFTHTTP_SECRET_FILE=secret.txt"
    assert f"{directory} has writes that data lacks" in run(terminal, f"{settings} {CRON}", 1)


def test_a_node_that_was_tried_without_settings_names_the_data_that_it_leaves(terminal):
    directory = NAMED.search(run(terminal, CRON))[1]
    named = f"RAFTHTTP_DATA_DIR=data {CRON}"
    assert f"{directory} has writes that data lacks. To go on with them" in run(terminal, named)
    assert "To go on with those, rename the first one" in run(terminal, named)
    shutil.move(directory, f"{directory}.old")
    assert run(terminal, named) == "3\n"


@pytest.mark.parametrize("setting", ["RAFTHTTP_DATA_DIR=data", "RAFTHTTP_MEMBERS=127.0.0.1:8000"])
def test_a_block_for_tests_refuses_to_ignore_real_settings(terminal, setting):
    assert "Write `with node.in_thread():`" in run(terminal, f"{setting} python block.py", 1)
    assert run(terminal, f"{setting} RAFTHTTP_ROLE=test python block.py") == "1\n"


def test_members_that_are_only_in_an_env_file_are_refused_outside_of_tests(terminal):
    (terminal.directory / ".env").write_text("RAFTHTTP_MEMBERS=127.0.0.1:1\n")
    from_elsewhere = f"cd / && python {terminal.directory}/cron.py shop:node"
    for command in (CRON, from_elsewhere, "timeout 60 rafthttp member shop:node"):
        assert "call load_dotenv()" in run(terminal, command, 1)
    assert first_line(terminal, f"RAFTHTTP_MEMBERS= {CRON}") == "1"
    run(terminal, "python -m unittest test_shop.py")
    member = "rafthttp member --listen 127.0.0.1:8100"
    for command in (member, "rafthttp serve --id n1 --listen 127.0.0.1:8100 --in-memory"):
        assert "export its variables" in run(terminal, f"timeout 60 {command}", 1)
    terminal.start(f"{member} --members 127.0.0.1:8100").wait_for("URL for your settings")
