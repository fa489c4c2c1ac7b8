"""Without a member process, as on Windows, `rafthttp member` runs the member itself."""

import os
import signal
import sys

import pytest

from harness.processes.program import Program
from harness.servers.ports import free_ports
from rafthttp import Client, cli

WITHOUT_MEMBER_PROCESS = """
import rafthttp.system
rafthttp.system.HAS_MEMBER_PROCESS = False
import rafthttp.cli
rafthttp.cli.main()
"""

WITH_FAILING_DISK = """
import os, sqlite3
from rafthttp.raft.storage.sqlite import SqliteStore

write = SqliteStore.write

def write_or_fail(*arguments, **keywords):
    if os.path.exists(os.environ["FAILURE"]):
        raise sqlite3.OperationalError("disk I/O error")
    return write(*arguments, **keywords)

SqliteStore.write = write_or_fail
"""


def start_member(address, tmp_path, prelude=""):
    command = [sys.executable, "-c", prelude + WITHOUT_MEMBER_PROCESS, "member"]
    flags = ["--listen", address, "--data-dir", tmp_path / "data"]
    environment = {**os.environ, "FAILURE": str(tmp_path / "failure")}
    return Program([*command, *flags], log=tmp_path / "log", env=environment)


@pytest.mark.wide
def test_it_serves_in_the_process_of_the_command_until_ctrl_c(tmp_path):
    address = f"127.0.0.1:{free_ports(1)[0]}"
    with start_member(address, tmp_path) as member:
        member.wait_for("URL for your settings")
        assert f"the member runs in process {member.pid}" in member.output()
        with Client([address]) as client:
            assert client.cache.incr("visits") == 1
        assert member.stop(signal.SIGINT) == 0
        assert "Took snapshot" in member.output()


@pytest.mark.wide
def test_it_ends_with_the_cause_if_its_node_has_stopped_itself(tmp_path):
    address = f"127.0.0.1:{free_ports(1)[0]}"
    with start_member(address, tmp_path, WITH_FAILING_DISK) as member:
        member.wait_for("URL for your settings")
        (tmp_path / "failure").touch()
        assert cli.run(["queue", "limit", "1MiB", "--url", address, "--timeout", "1s"]) != 0
        assert member.wait() == 1
        last_line = member.output().splitlines()[-1]
        assert "has stopped itself" in last_line
        assert "disk I/O error" in last_line


@pytest.mark.parametrize(
    "line",
    [
        "member shop:node",
        "member -- celery worker",
        "member --watchdog 10s",
        "member --chdir .",
        "worker shop:node",
        f"reload {os.getpid()}",
    ],
    ids=["node", "command", "watchdog", "chdir", "worker", "reload"],
)
def test_what_only_a_supervisor_does_is_refused_in_one_line(line, monkeypatch, capsys):
    monkeypatch.setattr("rafthttp.cli.commands.member.HAS_MEMBER_PROCESS", False)
    assert cli.run(line.split()) == 1
    [refusal] = capsys.readouterr().err.splitlines()
    assert "cannot run on Windows. Use WSL" in refusal
