"""The page on the parts of `Node`, with its short program and its example."""

import re
import signal
from pathlib import Path

import httpx
import pytest

from harness.pages import block
from harness.pages.terminal import Terminal
from harness.waiting import wait_until
from tools.docs import api_page

ROOT = Path(__file__).parents[2]
PAGE = "docs/embed/raft.md"
# `features` has the cache and the queues, and `state` the typed state.
UNUSED_PACKAGES = {"cache", "client", "contrib", "features", "kv", "member", "node", "state"}


@pytest.mark.wide
def test_the_short_program_replicates_without_the_cache_the_queues_or_the_typed_state(tmp_path):
    print_modules = "import sys\nprint(*sys.modules)\n"
    (tmp_path / "embedded.py").write_text(block(PAGE, "class Inbox") + print_modules)
    with Terminal(tmp_path) as terminal:
        output = terminal.run(block(PAGE, "$ python embedded.py"))
    loaded = set(re.findall(r"\brafthttp\.(\w+)", output))
    assert loaded >= {"raft", "http"}
    assert loaded & UNUSED_PACKAGES == set()
    assert {path.stem for path in (ROOT / "src/rafthttp").iterdir()} >= UNUSED_PACKAGES
    assert "Traceback" not in output


@pytest.mark.wide
def test_members_join_replicate_leave_and_stop(tmp_path):
    (tmp_path / "examples").symlink_to(ROOT / "examples")
    code = block(PAGE, "own_server.py")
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
        founder = terminal.start(commands[0])
        wait_until(lambda: "leave out `bootstrap`" in founder.log.read_text(), "it is refused")
        for server in (n1, n2, n3, again):
            assert server.returncode == 0, server.log.read_text()
            assert "Traceback" not in server.log.read_text()


def test_the_api_page_begins_with_the_parts_and_leads_to_raft():
    introduction, *sections = api_page("rafthttp.http").split("::: rafthttp.http.")
    assert "[rafthttp.raft.Raft]" in introduction
    assert [section.strip() for section in sections[:2]] == ["Handler", "Layer"]
