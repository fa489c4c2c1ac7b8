"""A real Celery worker while an operator has paused the application's commands."""

import signal

import pytest

from harness.hosts import Hosts, supervised
from harness.queues import celery_sites
from harness.queues.celery_sites import POOLS, value
from harness.waiting import wait_until

pytestmark = pytest.mark.wide

open_site = celery_sites.open_site


def release(site, step):
    (host,) = site.cluster
    done = host.run("-m", "rafthttp", "release", step, "--url", host.address)
    assert done.returncode == 0, done.stderr


@pytest.fixture
def site(open_site, tmp_path):
    """A site whose only member has the state of `shared.py`."""
    hosts = Hosts(tmp_path, supervised(None, listens=True), size=1, is_patient=True)
    (hosts[0].code / "manage.py").unlink()
    return open_site(hosts=hosts)


def start_worker(site, pool):
    return site.worker(pool, "--logfile", "worker.log", include=["celery_commands"])


def send_in_pause(site, text):
    """Pauses, and returns the result of a task that waits in its command."""
    release(site, "pause")
    result = site.send("write", text)
    log = site.directory / "worker.log"
    wait_until(lambda: "a worker waits until the pause ends" in log.read_text(), "the task waits")
    return result


@pytest.mark.parametrize("pool", POOLS)
def test_a_task_with_a_command_waits_and_runs_once_while_others_go_on(site, pool):
    start_worker(site, pool)
    assert value(site.send("write", "ann")) == 0

    waiting = send_in_pause(site, "bob")
    site.worker("solo", "-Q", "mail")
    assert value(site.send("work", "letter", queue="mail")) == "letter"
    assert not waiting.ready()
    release(site, "resume")

    assert value(waiting) == 1
    assert value(site.send("write", "cy")) == 2
    assert site.runs() == ["ann", "bob", "letter", "cy"]


def test_a_worker_that_is_deployed_during_a_pause_leaves_its_task_to_the_next(site):
    worker = start_worker(site, "prefork")
    assert value(site.send("write", "ann")) == 0
    waiting = send_in_pause(site, "bob")

    worker.send_signal(signal.SIGTERM)
    wait_until(lambda: worker.poll() is not None, "the worker has ended")
    assert worker.returncode == 0
    release(site, "resume")
    start_worker(site, "solo")

    assert value(waiting) == 1
    assert value(site.send("write", "cy")) == 2
    assert site.runs() == ["ann", "bob", "bob", "cy"]
