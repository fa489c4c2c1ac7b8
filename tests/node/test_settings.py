"""A node does not start with settings under which it could not be a member."""

from __future__ import annotations

from pathlib import Path

import pytest

from harness.memory_cluster import Recorder
from rafthttp import ConfigError, Node, StateMachine


class NoState(StateMachine):
    pass


@pytest.mark.parametrize("other", ["192.0.2.1:1", "[2001:db8::1]:1", "example.org:1"])
async def test_members_on_other_machines_need_a_secret_file(tmp_path: Path, other: str) -> None:
    own = "127.0.0.1:1"
    node = Node(Recorder(), address=own, members=[own, other], data_dir=tmp_path)
    with pytest.raises(ConfigError, match="need the same secret"):
        async with node:
            pass


async def test_a_state_machine_admits_no_host_without_the_secret() -> None:
    with pytest.raises(ConfigError, match="admit members in Go"):
        async with Node(NoState, trust=["127.0.0.0/8"]):
            pass
