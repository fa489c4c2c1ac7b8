"""Running processes of a release start today's member after pip has replaced their files.

They name the member's module and its pages as the release did, and can import none of its modules.
"""

import os
import shutil
import signal
from dataclasses import replace

import pytest

from harness.hosts import Hosts, gunicorn, supervised, uvicorn
from harness.releases.library import Library
from harness.waiting import wait_until

pytestmark = [pytest.mark.wide, pytest.mark.usefixtures("real_starts")]

# uvicorn gives up a reload if a new worker needs over 5 s, as on a busy machine.
UVICORN = uvicorn("--timeout-worker-healthcheck", "60", workers=2)
SERVERS = {
    "supervised gunicorn": supervised(gunicorn(workers=1)),
    "supervised uvicorn with --listen": supervised(UVICORN, listens=True),
    "gunicorn": gunicorn(workers=1),
    "uvicorn": UVICORN,
}

NODE = "node = Node(Ledger)"
LOG_THE_LIBRARY = """
import rafthttp
library = getattr(rafthttp, "LIBRARY", "today")
logging.warning("process %d has the library of %s", os.getpid(), library)
"""


@pytest.fixture(params=SERVERS)
def host(request, release, install_today, tmp_path):
    """A host with one write, whose processes are of the release and whose files are today's."""
    installation = tmp_path / "site-packages"
    shutil.copytree(release.source, installation)
    with (installation / "rafthttp/__init__.py").open("a") as module:
        module.write(f"LIBRARY = {release.name!r}\n")
    server = replace(SERVERS[request.param], library=Library("installed", installation))
    with Hosts(tmp_path, server, size=1, starts=False) as (host,):
        (host.code / "manage.py").unlink()
        host.edit("shared.py", NODE, NODE + LOG_THE_LIBRARY)
        host.start()
        host.wait_ready()
        host.wait_for_workers()
        host.write("before")
        assert has_library(host, host.member(), release.name)
        install_today(installation)
        yield host


def has_library(host, pid, name):
    return f"process {pid} has the library of {name}" in host.output()


def check_successor(host, old_member):
    """Check that today's member has replaced the old one, has its data and takes writes."""
    new_member = host.member(other_than=old_member)
    host.wait_ready()
    assert has_library(host, new_member, "today")
    host.write("after")
    assert host.read() == ["before", "after"]
    assert "ImportError" not in host.output()
    assert "ModuleNotFoundError" not in host.output()


def test_a_reload_starts_todays_member_and_workers(host):
    old_member = host.member()
    old_workers = set(host.workers())
    host.send(signal.SIGHUP)
    wait_until(lambda: old_workers.isdisjoint(host.workers()), "the old workers have ended")
    assert all(has_library(host, pid, "today") for pid in host.wait_for_workers())
    check_successor(host, old_member)


def test_todays_member_replaces_a_killed_one_and_serves_the_old_workers(host):
    old_member = host.member()
    old_workers = set(host.workers())
    os.kill(old_member, signal.SIGKILL)
    check_successor(host, old_member)
    assert set(host.workers()) == old_workers
