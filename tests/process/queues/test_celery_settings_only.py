"""Celery's commands in an application that names the transport, and imports nothing for it."""

import json
import sys
import urllib.request

import pytest

from harness.processes.program import Program
from harness.queues import celery_sites
from harness.servers.ports import free_ports
from harness.waiting import TIMEOUT_SECONDS, wait_until
from rafthttp.features.queues import calls

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("real_starts")]

open_site = celery_sites.open_site


@pytest.fixture
def site(open_site):
    site = open_site()
    site.module = "celery_settings_only"
    (unused_port,) = free_ports(1)
    site.url += f"/,127.0.0.1:{unused_port}"
    return site


@pytest.mark.parametrize(
    ("pool", "settings"),
    [
        ("prefork", {}),
        ("prefork", {"worker_pool_start_method": "spawn", "worker_proc_alive_timeout": 60}),
        ("threads", {}),
        ("gevent", {}),
        ("solo", {}),
    ],
)
def test_a_worker_is_adapted_although_its_results_are_elsewhere(site, pool, settings):
    site.send("unknown")
    site.send("note_patience")
    site.worker(pool, result_backend="cache+memory://", **settings)
    assert wait_until(site.runs) == ["patient"]
    [letter] = wait_until(lambda: site.ask(calls.peek("celery/celery", dead=True)))
    assert "'unknown'" in letter.error


def test_a_producer_beat_inspect_and_flower_work(site):
    site.start("worker", "-P", "threads", "-E", "-n", "first@test")
    assert site.start("call", "note_patience").wait(TIMEOUT_SECONDS) == 0
    wait_until(site.runs)
    inspect = site.start("inspect", "-d", "first@test", "-t", str(TIMEOUT_SECONDS), "stats")
    assert inspect.wait(TIMEOUT_SECONDS) == 0

    (port,) = free_ports(1)
    site.start("flower", "--address=127.0.0.1", f"--port={port}")
    site.start("beat", beat_schedule={"often": {"task": "note_patience", "schedule": 0.5}})

    def has_seen_success():
        url = f"http://127.0.0.1:{port}/workers?json=1"
        try:
            with urllib.request.urlopen(url, timeout=TIMEOUT_SECONDS) as response:
                return any(worker.get("task-succeeded") for worker in json.load(response)["data"])
        except OSError:
            return False

    wait_until(has_seen_success)


def test_a_worker_and_its_probe_need_only_the_url(site):
    site.url += "/shop"
    site.worker("solo", "-n", "first@test", broker_transport=None, result_backend=None)
    assert site.start("call", "note_patience", broker_transport=None).wait(TIMEOUT_SECONDS) == 0
    assert wait_until(site.runs) == ["patient"]
    probe = [sys.executable, "-m", "celery", "-b", site.url, "inspect", "ping", "-d", "first@test"]
    Program.run([*probe, "-t", str(TIMEOUT_SECONDS)], check=True, timeout=2 * TIMEOUT_SECONDS)


def test_a_starting_node_learns_from_the_settings_that_views_may_block_its_loop():
    program = """
import celery
from rafthttp.host.guesses import callers
from rafthttp.host.role import ProgramKind, Trigger
callers.is_run_without_tls = lambda: True
app = celery.Celery()
assert not callers.guess(Trigger.LIFESPAN, ProgramKind.WEB_SERVER).blocks_loop
app.conf.broker_transport = "rafthttp.contrib.celery:Transport"
assert callers.guess(Trigger.LIFESPAN, ProgramKind.WEB_SERVER).blocks_loop
"""
    Program.run([sys.executable, "-c", program], check=True, timeout=TIMEOUT_SECONDS)


def test_a_worker_that_cannot_read_the_key_for_its_results_takes_no_task(site, monkeypatch, capfd):
    site.send("note_patience")
    monkeypatch.setenv("RAFTHTTP_ROLE", "client")  # tests need no key
    worker = site.worker("solo", result_backend=f"{site.url}?key_file=missing.key")
    wait_until(lambda: site.runs() or worker.poll() is not None, "the worker runs a task or ends")
    assert not site.runs()
    assert worker.returncode == 1
    assert "cannot read the key file" in capfd.readouterr().err


def test_a_worker_that_cannot_read_the_key_for_its_broker_stops(site, monkeypatch):
    monkeypatch.setenv("RAFTHTTP_CLIENT_KEY_FILE", "missing.key")
    worker = site.worker("solo", "--logfile", "log", result_backend="cache+memory://")
    assert worker.wait(TIMEOUT_SECONDS) == 1
    assert "cannot read the key file" in (site.directory / "log").read_text()


WITH_NODE = """
import json, os, celery, rafthttp

node = rafthttp.Node()
app = celery.Celery(fixups=[], include=["node_tasks"])
app.conf.update(json.loads(os.environ["CELERY_SETTINGS"]))
app.conf.broker_transport = "rafthttp.contrib.celery:Transport"
"""
NODE_TASKS = """
import celery
from rafthttp.contrib.members import find_members

@celery.shared_task(name="name_node")
def name_node():
    return find_members((), None).process.origin.module
"""


def test_a_spawned_process_finds_the_node_of_a_module_that_has_no_tasks(site):
    (site.directory / "with_node.py").write_text(WITH_NODE)
    (site.directory / "node_tasks.py").write_text(NODE_TASKS)
    site.module = "with_node"
    site.worker("prefork", worker_pool_start_method="spawn", worker_proc_alive_timeout=60)
    assert celery_sites.value(site.send("name_node")) == "with_node"
