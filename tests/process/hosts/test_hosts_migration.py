"""Releases with marks, and one that deletes a command, under real web servers with workers."""

import pytest

from harness.hosts import Hosts, gunicorn, supervised, uvicorn
from harness.waiting import wait_until

MIGRATING = {
    "import rafthttp\n": "from typing import Annotated\nimport rafthttp\n",
    "job_pids: list[int]\n": "job_pids: Annotated[list[int], rafthttp.Removed(dropped=True)]\n",
    "        self.job_pids.append(pid)\n": "",
    "    # more methods\n": (
        "    version = 2\n\n"
        "    @rafthttp.migration(version=2)\n"
        "    def shout(self) -> None:\n"
        "        self.writes = [text.upper() for text in self.writes]\n"
    ),
}
WITHOUT_PUT = {
    "    @command\n    def put(": "    def put(",
    "    # more methods\n": "    version = 2\n    oldest = 1\n",
}
SERVERS = [
    pytest.param(gunicorn(workers=2), id="gunicorn"),
    pytest.param(uvicorn(workers=2), id="uvicorn"),
]


def edit(host, changes):
    for old, new in changes.items():
        host.edit("shared.py", old, new)


@pytest.mark.parametrize(
    "server", [*SERVERS, pytest.param(supervised(uvicorn(workers=2)), id="member")]
)
def test_the_first_request_to_a_single_host_gets_the_migrated_state(tmp_path, server):
    with Hosts(tmp_path, server, size=1) as (host,):
        host.write("ann")
        host.stop()
        edit(host, MIGRATING)
        host.start()

        def first_answer():
            reply = host.try_call("written")
            return reply.status == 200 and reply

        assert wait_until(first_answer).value() == ["ANN"]


def test_a_reload_warns_of_a_deleted_command(tmp_path):
    with Hosts(tmp_path, supervised(gunicorn(workers=1)), size=1, starts=False) as (host,):
        (host.code / "manage.py").unlink()
        host.start()
        host.wait_ready()
        host.call("put", "key", "ann")
        edit(host, WITHOUT_PUT)

        done = host.run("-m", "rafthttp", "reload", str(host.master))

        assert (done.returncode, done.stdout) == (0, "reloaded\n"), done.stderr
        assert "lacks Ledger.put()" in done.stderr
        assert "@command(removed=True)" in done.stderr


def test_workers_that_meet_a_deleted_command_get_the_state_with_its_effect(tmp_path):
    with Hosts(tmp_path, uvicorn(workers=2)) as hosts:
        leader = hosts.leader()
        host = hosts.others(leader)[0]
        leader.write("ann")
        host.stop()
        leader.call("put", "key", "bob")
        edit(host, WITHOUT_PUT)
        host.start()
        host.wait_for_output("has taken the state of")
        host.wait_ready()
        host.wait_for_workers()

        assert [host.read() for _ in range(6)] == [["ann", "bob"]] * 6


def test_the_watchdog_lets_a_long_migration_end(tmp_path):
    server = supervised(gunicorn(workers=1), "--watchdog", "2")
    slow = {"def shout(self) -> None:\n": "def shout(self) -> None:\n        time.sleep(3.5)\n"}
    with Hosts(tmp_path, server, size=1) as (host,):
        host.write("ann")
        host.stop()
        edit(host, MIGRATING | slow)
        host.start()
        wait_until(lambda: host.try_call("written").status == 200)

        assert host.read() == ["ANN"]
        assert "was killed" not in host.output()


@pytest.mark.parametrize("size", [1, 3])
def test_reloads_under_a_pause_bring_a_release_without_code_for_the_past(tmp_path, size):
    def rafthttp(host, *words):
        return host.run("-m", "rafthttp", *words)

    def release(host, step):
        return rafthttp(host, "release", step, "--url", host.address)

    def reload(host):
        done = rafthttp(host, "reload", str(host.master))
        assert (done.returncode, done.stdout) == (0, "reloaded\n"), done.stderr

    with Hosts(tmp_path, supervised(gunicorn(workers=1)), size=size, starts=False) as hosts:
        for host in hosts:
            (host.code / "manage.py").unlink()
            host.start()
        for host in hosts:
            host.wait_ready()
        first, *_ = hosts
        first.write("ann")
        wait_until(lambda: release(first, "pause").returncode == 0, "the pause")
        assert first.try_call("write", "bob").status == 503

        for host in hosts:
            edit(host, MIGRATING)
            reload(host)

        done = release(first, "wait")
        assert done.returncode == 0, done.stderr
        first.write("cy")
        assert [host.read() for host in hosts] == [["ANN", "cy"]] * size
