"""`rafthttp member` without a module: its page, its commands, and what it refuses."""

import signal

import psutil
import pytest

from harness.hosts import is_running
from harness.pages import Terminal, block
from harness.releases.library import PREVIOUS, build
from harness.waiting import TIMEOUT_SECONDS, wait_until
from rafthttp import Client

PAGE = "docs/deploy/compose.md"
ALONE = "rafthttp member --listen 127.0.0.1:8101"
PAIR = "127.0.0.1:8101,127.0.0.1:8102"
READY = "URL for your settings"
SHOP = """
from rafthttp import Node, StateMachine, command
class Shop(StateMachine):
    sold: int = 0
    @command
    def sell(self) -> None:
        self.sold += 1
node = Node(Shop)
"""
BARE = "from rafthttp import Node\nnode = Node()\n"


@pytest.fixture
def terminal(tmp_path):
    with Terminal(tmp_path) as terminal:
        yield terminal


@pytest.fixture(params=["today", "previous"])
def release_variable(request):
    return "" if request.param == "today" else f"PYTHONPATH={build(PREVIOUS).source}"


def start(terminal, command):
    server = terminal.start(command)
    server.wait_for(READY)
    return server


def run_block(terminal, code):
    terminal.run(code, started=lambda: terminal.servers[-1].wait_for(READY))
    return terminal.servers[-1]


def count_visit(terminal, address="127.0.0.1:8101", key_file=None):
    with Client(terminal.local(address), timeout=TIMEOUT_SECONDS, key_file=key_file) as client:
        return client.cache.incr("visits")


def start_application(terminal, source, members="", variables=""):
    (terminal.directory / "shop.py").write_text(source)
    server = terminal.start(
        f"{variables} RAFTHTTP_ADDRESS=127.0.0.1:8102 RAFTHTTP_MEMBERS={members}"
        " RAFTHTTP_DATA_DIR=~/data rafthttp member shop:node --listen 127.0.0.1:8102"
    )
    server.wait_for("the member runs in process")
    return server


def hide_extras(terminal):
    extras = ["starlette", "prometheus_client", "uvicorn", "httpx", "sortedcontainers"]
    extras += ["uvloop", "httptools", "rich", "django"]
    site = terminal.directory / "site"
    site.mkdir()
    (site / "sitecustomize.py").write_text(
        f"import sys\nsys.modules.update(dict.fromkeys({extras}))"
    )
    terminal.environment["PYTHONPATH"] = str(site)


def assert_refused(server):
    assert server.wait(TIMEOUT_SECONDS) == 1
    assert "an application's state" in server.output().splitlines()[-1]
    assert "Traceback" not in server.output()


def test_it_ends_with_its_supervisor_and_finds_its_data_from_another_directory(terminal):
    server = start(terminal, ALONE)
    assert count_visit(terminal) == 1
    (member,) = psutil.Process(server.pid).children()
    server.stop(signal.SIGKILL)
    wait_until(lambda: not is_running(member.pid), "the member ends with its supervisor")
    terminal.run("$ mkdir elsewhere\n$ cd elsewhere\n")
    start(terminal, ALONE)
    assert count_visit(terminal) == 2


def test_clients_need_not_reach_the_address_that_it_has_in_a_container(terminal, tmp_path):
    terminal.replace["0.0.0.0:8100"] = "10.0.0.2:8101 --advertise 127.0.0.1:8101"
    server = run_block(terminal, block(PAGE, "--listen 0.0.0.0"))
    assert f"Data directory: {tmp_path}/volume\n" in server.output()
    assert count_visit(terminal, "10.0.0.2:8101", key_file=tmp_path / "secret") == 1


def test_the_commands_work_without_extras_and_ignore_a_project(terminal, tmp_path):
    hide_extras(terminal)
    (tmp_path / "queue.py").write_text("raise SystemExit('the project was imported')")
    terminal.environment["DJANGO_SETTINGS_MODULE"] = "shop.settings"
    terminal.environment["RAFTHTTP_URL"] = terminal.local("rafthttp://127.0.0.1:8101/shop")
    server = start(terminal, ALONE)
    with Client(terminal.local("127.0.0.1:8101"), timeout=TIMEOUT_SECONDS) as client:
        client.enqueue("bills", 1)
    assert count_visit(terminal) == 1
    assert "1 of 1 voters healthy" in terminal.run("$ rafthttp status")
    terminal.run(f"$ rafthttp reload {server.pid}\nreloaded\n")
    assert "bills" in terminal.run("$ rafthttp queue list")
    terminal.run("$ rafthttp backup saved")
    server.stop()
    assert server.returncode == 0
    terminal.run("$ rafthttp restore saved --data-dir restored --address 127.0.0.1:8103")
    start(terminal, f"{ALONE} --data-dir restored")
    assert count_visit(terminal) == 2
    terminal.ready("127.0.0.1:8101")


def test_it_refuses_the_cluster_of_an_application(terminal, release_variable):
    start_application(terminal, SHOP, variables=release_variable).stop()
    start_application(terminal, SHOP, PAIR, release_variable)
    assert count_visit(terminal, "127.0.0.1:8102") == 1
    refused = terminal.start(f"{ALONE} --members {PAIR}")
    assert_refused(refused)
    assert READY not in refused.output()
    status = terminal.run("$ rafthttp status --url 127.0.0.1:8102")
    assert "1 of 1 voters healthy" in status
    assert count_visit(terminal, "127.0.0.1:8102") == 2


def test_it_forms_no_cluster_with_an_application_that_starts_later(terminal):
    server = start(terminal, f"{ALONE} --members {PAIR}")
    application = start_application(terminal, SHOP, PAIR)
    assert_refused(server)
    assert "formed cluster" not in application.output()


@pytest.mark.parametrize("has_snapshot", [True, False])
def test_it_refuses_the_directory_of_an_application(terminal, tmp_path, has_snapshot):
    application = start_application(terminal, SHOP)
    assert count_visit(terminal, "127.0.0.1:8102") == 1
    if not has_snapshot:
        for child in psutil.Process(application.pid).children():
            child.kill()
    application.stop()
    mark = (tmp_path / "data/member-command").read_bytes()
    assert_refused(terminal.start(f"{ALONE} --data-dir data"))
    assert (tmp_path / "data/member-command").read_bytes() == mark
    start_application(terminal, SHOP)
    assert count_visit(terminal, "127.0.0.1:8102") == 2


def test_it_joins_the_cluster_of_a_bare_node(terminal, release_variable):
    start_application(terminal, BARE, variables=release_variable).stop()
    start_application(terminal, BARE, PAIR, release_variable)
    assert count_visit(terminal, "127.0.0.1:8102") == 1
    start(terminal, f"{ALONE} --members {PAIR}")
    terminal.ready("127.0.0.1:8101")
    assert count_visit(terminal) == 2


@pytest.mark.parametrize("has_extras", [True, False])
def test_the_recover_command_keeps_its_data(terminal, tmp_path, has_extras):
    if not has_extras:
        hide_extras(terminal)
    first = start(terminal, f"{ALONE} --members {PAIR} --data-dir ~/data")
    second = start(terminal, f"rafthttp member --listen 127.0.0.1:8102 --members {PAIR}")
    terminal.ready("127.0.0.1:8101")
    assert count_visit(terminal) == 1
    second.stop()
    first.stop()
    (tmp_path / "peers.json").write_text(terminal.local('["127.0.0.1:8101"]'))
    terminal.run("$ rafthttp recover --data-dir ~/data --servers peers.json\n")
    start(terminal, f"{ALONE} --members {PAIR} --data-dir ~/data")
    assert count_visit(terminal) == 2
