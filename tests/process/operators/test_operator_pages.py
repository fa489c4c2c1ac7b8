"""The README's member goes through the pages for operators, and keeps Celery's waiting tasks."""

import re
import shutil
import signal
from contextlib import ExitStack

import psutil
import pytest

from harness.hosts import is_running
from harness.pages import Terminal, block
from harness.raft.byte_search import files_with
from harness.waiting import TIMEOUT_SECONDS, wait_until

BACKUP = "docs/operate/backups.md"
ERASE = "docs/operate/erase.md"
MEMBER = "docs/processes/run-a-member.md"
MONITOR = "docs/operate/monitor.md"
RECOVER = "docs/operate/repair.md"
RESTART = "docs/upgrade.md"
SERVERS = "docs/operate/members.md"
TLS = "docs/deploy/tls.md"
TUTORIAL = "docs/start/celery.md"
READY = "URL for your settings"
SUMS = """
from tasks import app
print("sums:", [app.AsyncResult(line.strip()).get(timeout=60) for line in open("task-ids")])
"""


class Host:
    """The host 10.0.0.N of the pages, with a home directory and variables of its own."""

    def __init__(self, terminal, number):
        self.terminal = terminal
        self.run = terminal.run
        self.home = terminal.directory
        self.address = f"10.0.0.{number}"
        self.member = None

    def start(self, code=None):
        """Run a block that starts the member, and put the URL that it prints into the settings."""
        code = code or block(TLS, "$ rafthttp member").replace("10.0.0.1", self.address)
        self.run(code, started=lambda: self.terminal.servers[-1].wait_for(READY))
        self.member = self.terminal.servers[-1]
        url = re.search(f"{READY}: (.*)", self.member.output())[1]
        program = block(TUTORIAL, "def add").replace("rafthttp://127.0.0.1:8100", url)
        (self.home / "tasks.py").write_text(program)

    def crash(self):
        (process,) = psutil.Process(self.member.pid).children()
        self.member.send_signal(signal.SIGSTOP)  # so that it starts no replacement
        process.kill()
        self.member.stop(signal.SIGKILL)
        wait_until(lambda: not is_running(process.pid), "the member has ended")

    def wait_for_three_voters(self):
        watch = self.terminal.start(f"rafthttp status --watch --url {self.address}:8100")
        watch.wait_for("3 of 3 voters healthy")
        watch.stop()

    def send_task(self, number):
        self.run(f"$ python -c 'import tasks; print(tasks.add.delay({number}, 0).id)' >> task-ids")

    def start_worker(self):
        return self.terminal.start("celery -A tasks worker --concurrency 1")

    def assert_sums(self, sums):
        (self.home / "sums.py").write_text(SUMS)
        assert f"sums: {sums}" in self.run("$ python sums.py")


@pytest.fixture
def hosts(tmp_path):
    """Four hosts. The first one's member has got a task, and has then grown to three members."""
    # Otherwise 10.0.0.1 would become 127.0.0.1, and the first member would never move.
    with Terminal(tmp_path, {"10.0.0.": "10.0.0.1"}) as terminal, ExitStack() as stack:
        for name in list(terminal.environment):
            if name.startswith(("CELERY_", "DJANGO_", "PYTEST_")):  # a reader has none of these
                del terminal.environment[name]
        hosts = [
            Host(stack.enter_context(terminal.on_host(tmp_path / str(number))), number)
            for number in (1, 2, 3, 4)
        ]
        first = hosts[0]
        first.start(block(MEMBER, "Data directory"))
        first.send_task(1)
        first.run(block(MEMBER, "RAFTHTTP_URL=rafthttp://127"))
        first.member.stop(signal.SIGINT)
        first.run(block(MEMBER, "$ rafthttp secret"))
        for host in hosts[1:]:
            shutil.copy(first.home / "secret", host.home)
        for host in hosts[:3]:
            host.run(block(MEMBER, "export RAFTHTTP_MEMBERS"))
            host.start(block(MEMBER, "--listen 10.0.0.1").replace("10.0.0.1", host.address, 1))
            if host is first:
                first.send_task(2)  # it serves before the others run
        first.wait_for_three_voters()
        first.run(block(MEMBER, "3 of 3"))
        yield hosts


def test_the_data_of_a_finished_task_is_erased(hosts):
    first = hosts[0]
    worker = first.start_worker()
    first.run(
        """$ python -c 'import tasks; r = tasks.add.delay("ada@", "x"); r.get(); r.forget()'"""
    )
    worker.stop()
    assert files_with(first.home / ".local", b"ada@")
    first.run(block(MONITOR, "export"))
    first.run(block(ERASE, "--erase"))
    assert not files_with(first.home / ".local", b"ada@")


def test_a_worker_goes_on_through_a_crash_a_new_server_a_new_disk_and_restarts(hosts):
    first, second, third, fourth = hosts
    worker = first.start_worker()
    first.assert_sums([1, 2])
    first.run(block(MONITOR, "export"))
    watch = first.terminal.start("rafthttp status --watch")
    watch.wait_for("All servers are healthy")
    third_id = first.terminal.local("10.0.0.3:8100")
    if f"{third_id} leads" in watch.output():
        first.run("$ rafthttp transfer --to 10.0.0.2:8100")
    first.run(f"$ rafthttp transfer --to {third_id}")
    first.wait_for_three_voters()
    wait_until(lambda: re.search(f" {third_id} .*Z  its leader", watch.output()), "the reason")
    third.crash()
    watch.wait_for(f"{third_id} is not healthy")
    watch.stop(signal.SIGINT)
    assert watch.returncode == 130
    first.send_task(3)

    # Either server may lead now, and the write may be too old for a flush time.
    shown = re.sub(r"(leader|follower)( +0 +)\S+ ms", r"…\2…", block(MONITOR, "may stop"))
    first.run(shown, exit_code=3)
    first.run(block(MONITOR, "--history"), exit_code=3)
    first.run(block(MONITOR, "rafthttp snapshot"))
    first.run(block(BACKUP, "rafthttp backup") + block(BACKUP, "rafthttp inspect"))
    first.run("$ rafthttp remove 10.0.0.2:8100\n… First start or remove …\n", exit_code=3)

    first.run(block(SERVERS, "rafthttp remove 10."))
    fourth.start(block(SERVERS, "--listen 10.0.0.4"))
    first.wait_for_three_voters()

    first.member.stop()
    first.run("$ export RAFTHTTP_MEMBERS=10.0.0.1:8100,10.0.0.2:8100,10.0.0.4:8100")
    first.start(block(SERVERS, "$ mv"))
    first.member.wait_for(first.terminal.local("`rafthttp remove 127.0.0.1:8100`"))
    first.send_task(4)
    first.run(block(SERVERS, "rafthttp remove 127."))
    first.wait_for_three_voters()

    first.member.stop()
    first.start(block(RESTART, "until"))
    second.member.stop()
    second.start(block(SERVERS, "--min-quorum").replace("10.0.0.1", second.address))
    first.wait_for_three_voters()
    first.run(block(SERVERS, "rafthttp leave"))
    first.send_task(5)
    first.assert_sums([1, 2, 3, 4, 5])
    worker.stop()  # before its members


def test_waiting_tasks_outlive_tls_a_lost_quorum_a_restore_and_the_way_back_to_one(hosts):
    members = hosts[:3]
    first, *others = members
    first.run(block(TLS, "keyCertSign") + block(TLS, "subjectAltName"))
    for host in others:
        shutil.copytree(first.home / "tls", host.home / "tls")
    for host in members:
        host.member.stop()
    for host in members:
        host.run(block(TLS, "export").replace("10.0.0.1", host.address))
    first.start(block(MONITOR, "--token-file"))
    for host in others:
        host.start()
    first.wait_for_three_voters()
    first.run(block(TLS, "rafthttp status"))
    probe = block(TLS, "curl")
    first.run(probe)
    scrape = probe.replace("/readyz", '/metrics --user "anybody:$(cat token)"')
    assert "raft_" in first.run(scrape)
    first.send_task(3)
    first.run(block(BACKUP, "rafthttp backup"))
    first.run(block(BACKUP, "rafthttp inspect"))

    for host in others:
        host.crash()
        shutil.rmtree(host.home / ".local")
    first.member.stop()
    first.run(block(RECOVER, "rafthttp inspect"))
    peers = block(RECOVER, '"address"').replace("10.0.0.1", "127.0.0.1", 1)  # its first address
    (first.home / "peers.json").write_text(first.terminal.local(peers))
    first.run(block(RECOVER, "--dry-run"))
    first.start(block(RECOVER, "cp -a"))
    for host in others:
        host.start()
    first.wait_for_three_voters()
    assert re.search(r"celery/celery +3 ", first.run("$ rafthttp queue list"))

    first.run("$ rafthttp queue purge celery/celery")
    with first.terminal.on_host(first.home) as terminal:
        terminal.run(
            block(BACKUP, "trial"),
            started=lambda: terminal.servers[0].wait(TIMEOUT_SECONDS),
        )
        assert re.search(r"celery/celery +3 ", terminal.servers[0].output())
    for host in members:
        host.member.stop()
        host.run(block(BACKUP, "$ mv ~"))
    first.run(block(BACKUP, "--members"))
    for host in members:
        host.start()
    first.wait_for_three_voters()

    first.run(block(SERVERS, "leave --url rafthttp://10.0.0.3"))
    for host in members:
        host.member.stop()
    first.start(block(SERVERS, "unset"))
    worker = first.start_worker()
    first.assert_sums([1, 2, 3])
    worker.stop()  # before its member
