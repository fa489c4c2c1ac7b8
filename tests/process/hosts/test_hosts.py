"""The hosts of the harness notice a process that is left, and end it."""

import subprocess
import sys
from functools import partial
from pathlib import Path

import pytest

from harness.hosts import Hosts, single
from harness.hosts.processes import working_in
from harness.processes.program import Program
from harness.waiting import wait_until


@pytest.mark.gate
def test_a_process_that_is_left_fails_the_test_and_is_killed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("harness.hosts.host.wait_until", partial(wait_until, timeout=0.1))
    hosts = Hosts(tmp_path, single(), size=1, starts=False)
    waits = [sys.executable, "-c", "input()"]
    with Program(waits, cwd=hosts[0].code, stdin=subprocess.PIPE) as left:
        with pytest.raises(AssertionError, match=f"left processes running: {{{left.pid}"), hosts:
            pass
        assert left.wait() == -9


KILLED_TEST = """
import os, pathlib, sys
from harness.hosts import Hosts, single
with Hosts(pathlib.Path(sys.argv[1]), single(), size=1, starts=False) as (host,):
    host.start()
    os.kill(os.getpid(), 9)
"""


def test_the_hosts_of_a_test_that_is_killed_end_too(tmp_path: Path) -> None:
    assert Program.run([sys.executable, "-c", KILLED_TEST, tmp_path]).returncode == -9
    wait_until(lambda: not working_in(tmp_path.resolve()), "the server ends")
