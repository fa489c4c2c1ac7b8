"""Temporary clusters leave no note in the home, even if TMPDIR is behind a link, as on macOS."""

import os
import sys

import pytest

from harness.processes.program import Program
from harness.servers.ports import free_ports
from harness.waiting import TIMEOUT_SECONDS

SITE = """
import rafthttp, starlette.applications

app = rafthttp.Node().mount(starlette.applications.Starlette())
"""
TEST = """
import asyncio
from rafthttp.testing import TestCluster

async def main():
    async with TestCluster("shop:app", 1):
        pass

asyncio.run(main())
"""


@pytest.fixture
def start(tmp_path):
    for name in ("private/var", "home"):
        (tmp_path / name).mkdir(parents=True)
    (tmp_path / "var").symlink_to("private/var")
    (tmp_path / "shop.py").write_text(SITE)
    variables = os.environ | {"HOME": str(tmp_path / "home"), "TMPDIR": str(tmp_path / "var")}
    variables.pop("XDG_STATE_HOME", None)
    return lambda *arguments: Program(
        [sys.executable, "-u", *arguments], cwd=tmp_path, env=variables, log=tmp_path / "log"
    )


def test_a_test_cluster_leaves_nothing(tmp_path, start):
    with start("-c", TEST) as test:
        assert test.wait(TIMEOUT_SECONDS) == 0, test.output()
    assert not [*(tmp_path / "home").iterdir(), *(tmp_path / "var").iterdir()]


@pytest.mark.parametrize(
    ("command", "introduction"), [("dev shop:app", "To see who leads"), ("cluster", "Ctrl-C stops")]
)
def test_a_command_leaves_only_the_secret_that_other_commands_need(
    tmp_path, start, command, introduction
):
    options = ["--nodes", "1", "--port", str(free_ports(1)[0])]
    with start("-m", "rafthttp", *command.split(), *options) as cluster:
        cluster.wait_for(introduction)
        cluster.stop()
    files = [path for path in (tmp_path / "home").rglob("*") if not path.is_dir()]
    assert files == [tmp_path / "home/.local/state/raft-http/secret"]
    assert not list((tmp_path / "var").iterdir())
