"""The page on the parts of `Node`, and its example, as three processes."""

import re
import signal
from pathlib import Path

import httpx
import pytest

from harness.pages import block
from harness.pages.terminal import Terminal
from harness.waiting import wait_until

ROOT = Path(__file__).parents[2]


@pytest.mark.wide
def test_members_join_replicate_leave_and_stop(tmp_path):
    (tmp_path / "examples").symlink_to(ROOT / "examples")
    code = block("docs/how-to/extending/use-the-parts.md", "own_server.py")
    commands = re.findall(r"(?m)^\$ (.*)", code)

    def applied(server):
        return re.findall(r"applied a tick of (n\d)\n", server.log.read_text())

    def wait_for_more(server):
        before = len(applied(server))
        wait_until(lambda: len(applied(server)) > before + 2, "further commands are applied")

    with Terminal(tmp_path) as terminal:
        n1, n2, n3 = map(terminal.start, commands)
        for server in (n1, n2, n3):
            wait_for_more(server)

        url = terminal.local("http://127.0.0.1:8101/raft?id=n3")
        for headers in ({}, {"X-Token": "theirs"}):
            assert httpx.delete(url, headers=headers, trust_env=False).status_code == 401

        n1.stop(signal.SIGUSR1)  # the leader, through which the others have joined
        wait_for_more(n3)
        n3.stop(signal.SIGUSR1)
        wait_for_more(n2)  # alone, it has a quorum only if both have left
        n2.stop()
        again = terminal.start(commands[1])
        wait_until(lambda: len(applied(again)) > len(applied(n2)), "it goes on from its log")
        again.stop()
        for server in (n1, n2, n3, again):
            assert server.returncode == 0, server.log.read_text()
            assert "Traceback" not in server.log.read_text()
