"""A node names the argument that is wrong or missing, before it starts."""

import pytest

from harness.raft.memory_cluster import Recorder
from rafthttp import ConfigError, Node, ShutdownError, StateMachine, command

MEMBERS = ["127.0.0.1:1", "127.0.0.1:2"]


class Count(StateMachine):
    number: int = 0

    @command
    def up(self) -> None:
        self.number += 1


@pytest.mark.parametrize(
    ("arguments", "says"),
    [
        ({"timeout": 0}, "timeout is 0.*above 0"),
        ({"address": ",".join(MEMBERS)}, "it must be this node's address alone"),
        ({"members": [MEMBERS[0], 8000]}, "members: entry 2 is not a text"),
        ({"members": MEMBERS, "data_dir": "data"}, "needs its own address"),
        ({"members": MEMBERS, "address": MEMBERS[0]}, "needs a directory for its data"),
    ],
)
async def test_a_wrong_argument_is_named(arguments, says, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with pytest.raises(ConfigError, match=says):
        await Node(Count, **arguments).start()


def test_a_state_machine_with_an_async_method_is_refused():
    class Awaits(Recorder):
        async def apply(self, log):
            return None

    with pytest.raises(ConfigError, match=r"Awaits\.apply is an async function"):
        Node(Awaits())


def test_only_a_typed_state_has_changes():
    with pytest.raises(TypeError, match=r"changes\(\) needs a StateMachine"):
        Node(Recorder()).changes()


@pytest.mark.parametrize("name", ["id", "raft"])
def test_what_only_a_start_finds_is_refused_before_it(name):
    with pytest.raises(ShutdownError, match="start"):
        getattr(Node(Count), name)
