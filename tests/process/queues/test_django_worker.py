"""`manage.py rafthttp_worker` as a process, under signals and the loss of members."""

import os
import signal
import sys
from contextlib import ExitStack

import pytest

from harness.hosts import DJANGO, Hosts, gunicorn
from harness.hosts.servers import supervised
from harness.processes import preloads
from harness.processes.program import Program
from harness.servers.processes import run_cli
from harness.waiting import TIMEOUT_SECONDS, wait_until

SETTINGS = """
SECRET_KEY = "secret"
USE_TZ = True
INSTALLED_APPS = ["rafthttp.contrib.django"]
TASKS = {"default": {"BACKEND": "rafthttp.contrib.django.Tasks"}}
"""

TASKS = """
from pathlib import Path
from harness.waiting import wait_until
from django.tasks import base

@base.task
def held(name):
    with open("begun", "a") as file:
        print(name, file=file)
    wait_until(Path("go").exists)
    return name
"""


class Site:
    """A Django project whose members are other processes."""

    def __init__(self, directory, cluster, stack):
        self.directory, self.cluster, self._stack = directory, cluster, stack
        (directory / "settings.py").write_text(SETTINGS)
        (directory / "shop.py").write_text(TASKS)
        (directory / "begun").touch()
        variables = {
            "DJANGO_SETTINGS_MODULE": "settings",
            "PYTHONPATH": os.pathsep.join(sys.path),
            "RAFTHTTP_MEMBERS": ",".join(node.address for node in cluster.nodes),
            "RAFTHTTP_SECRET_FILE": str(cluster.secret_file),
        }
        self._how = {"cwd": directory, "env": variables, "text": True, "preloaded": preloads.DJANGO}

    def shell(self, code):
        code = f"import django; django.setup(); from shop import held\n{code}"
        return Program.check_output([sys.executable, "-c", code], **self._how).split()

    def enqueue(self, names):
        return self.shell(f"for name in {names!r}: print(held.enqueue(name).id)")

    def results(self, ids):
        shown = "print(f'{one.status}/{one.attempts}')"
        return self.shell(f"for one in map(held.get_result, {ids!r}): {shown}")

    def worker(self, *options):
        line = [sys.executable, "-m", "django", "rafthttp_worker", *options]
        return self._stack.enter_context(Program(line, **self._how))

    def wait_for_runs(self, names):
        begun = self.directory / "begun"
        wait_until(lambda: sorted(begun.read_text().split()) == list(names), f"runs of {names}")

    def wait_for_queue(self, text):
        at = "--url", self.cluster.leader().url, "--secret-file", str(self.cluster.secret_file)
        wait_until(lambda: text in run_cli("queue", "list", "--json", *at).stdout, text)


@pytest.fixture
def site(cluster, tmp_path):
    with ExitStack() as stack:
        yield Site(tmp_path, cluster, stack)


def test_sigterm_lets_tasks_finish_also_after_the_leader_was_killed(site):
    ids, worker = site.enqueue("abc"), site.worker("--concurrency=2")
    site.wait_for_runs("ab")
    site.cluster.leader().kill()
    worker.terminate()
    site.wait_for_queue('"held": 2, "dead": 0, "consumers": 0')
    (site.directory / "go").touch()
    assert worker.wait(TIMEOUT_SECONDS) == 0
    assert site.results(ids) == ["SUCCESSFUL/1", "SUCCESSFUL/1", "READY/0"]

    (site.directory / "go").unlink()
    worker = site.worker()
    site.wait_for_runs("abc")
    worker.send_signal(signal.SIGINT)
    site.wait_for_queue('"held": 1, "dead": 0, "consumers": 0')
    worker.terminate()
    assert worker.wait(TIMEOUT_SECONDS) == -signal.SIGTERM


def test_sighup_lets_tasks_finish_and_ttl_reaches_the_consumer(site):
    assert site.worker("--ttl=3601").wait(TIMEOUT_SECONDS) == 1  # beyond the longest lease
    ids, worker = site.enqueue("a"), site.worker("--ttl=3600")
    site.wait_for_runs("a")
    worker.send_signal(signal.SIGHUP)
    site.wait_for_queue('"held": 1, "dead": 0, "consumers": 0')
    (site.directory / "go").touch()
    assert worker.wait(TIMEOUT_SECONDS) == 0
    assert site.results(ids) == ["SUCCESSFUL/1"]


def test_a_worker_goes_on_after_it_was_taken_for_lost_and_after_all_members_restarted(site):
    ids, worker = site.enqueue("a"), site.worker()
    site.wait_for_runs("a")
    worker.send_signal(signal.SIGSTOP)
    site.wait_for_queue('"waiting": 1')
    for node in site.cluster.nodes:
        node.kill()
    worker.send_signal(signal.SIGCONT)
    (site.directory / "go").touch()
    for node in site.cluster.nodes:
        site.cluster.start(node)
    site.cluster.wait_until_whole()
    ids += site.enqueue("b")
    site.wait_for_runs("ab")
    worker.terminate()
    assert worker.wait(TIMEOUT_SECONDS) == 0
    assert site.results(ids) == ["SUCCESSFUL/1"] * 2


def test_a_worker_and_an_operator_find_the_member_on_a_host_of_rafthttp_member(tmp_path):
    server = supervised(gunicorn(app=DJANGO, workers=1), listens=True)
    with Hosts(tmp_path, server, size=1) as (host,):
        (host.code / "shop.py").write_text(TASKS)
        host.edit("django_settings.py", "SECRET_KEY", f"{SETTINGS}SECRET_KEY")
        enqueued = host.run("manage.py", "shell", "-c", "import shop; shop.held.enqueue()")
        assert enqueued.returncode == 0, enqueued.stderr
        line = [sys.executable, "manage.py", "rafthttp_worker"]

        def queue(*words):
            return host.run("-m", "rafthttp", "queue", *words, "--url", host.address).stdout

        with Program(line, cwd=host.code, env=host.environment()) as worker:
            try:
                wait_until(lambda: "TypeError: held()" in queue("show", "django/default", "--dead"))
                assert queue("revive", "django/default").endswith(": 1\n")
                wait_until(lambda: '"failures": 2' in queue("list", "--json"))
            finally:
                worker.shut_down()
        assert worker.returncode == 0


def test_a_signal_that_reaches_the_thread_of_a_task_stops_the_worker(site):
    path = site.directory / "shop.py"
    kill = "import signal, threading; signal.pthread_kill(threading.get_ident(), signal.SIGTERM)"
    path.write_text(path.read_text().replace('wait_until(Path("go").exists)', kill))
    ids = site.enqueue("a")
    assert site.worker().wait(TIMEOUT_SECONDS) == 0
    assert site.results(ids) == ["SUCCESSFUL/1"]
