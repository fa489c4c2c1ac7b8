"""A release that deletes a command without the mark costs no member its log or its vote."""

import logging

import pytest

from harness.servers.deployments import deploy
from harness.servers.typed_nodes import TypedNodes
from harness.waiting import until
from rafthttp import StateMachine, VersionError, command
from rafthttp.member.releases.lacking_commands import LackingCommands

pytestmark = pytest.mark.slow


class Short(StateMachine):
    version = 2
    count: int = 0

    @command
    def add(self) -> None:
        self.count += 1


class Long(Short):
    version = 1

    @command
    def double(self) -> None:
        self.count *= 2


async def lead(nodes, number):
    if nodes.leader != number:
        await nodes.running[nodes.leader].leadership_transfer(nodes.running[number].id)


@pytest.mark.parametrize("leader", [0, 2], ids=["new leader", "old leader"])
async def test_the_start_warns_and_the_leader_refuses_the_calls(tmp_path, caplog, leader):
    async with TypedNodes(tmp_path, Long) as nodes:
        old = nodes.running[2]
        await old.call(Long.add)
        await deploy(nodes, Short, 0, 1)
        await nodes.running[1].read()
        await lead(nodes, leader)
        fsm = nodes.running[leader]._typed.fsm
        await until(lambda: fsm.refused_commands, "the leader knows")

        with pytest.raises(VersionError, match="without the command double"):
            await old.call(Long.double)
        await old.call(Long.add)
        assert [(await node.read()).count for node in nodes.running.values()] == [2] * 3
    assert "lacks Short.double()" in caplog.text
    assert "@command(removed=True)" in caplog.text


async def test_copies_that_meet_a_call_are_withheld_and_repaired(tmp_path, caplog, monkeypatch):
    caplog.set_level(logging.WARNING)
    monkeypatch.setattr(LackingCommands, "note", lambda *_: None)
    async with TypedNodes(tmp_path, Long) as nodes:
        old = nodes.running[2]
        await old.call(Long.add)
        await deploy(nodes, Short, 0, 1)
        await nodes.running[1].read()
        await lead(nodes, 2)
        term = old.raft.current_term

        await old.call(Long.double)
        await old.call(Long.add)
        await until(lambda: caplog.text.count("has taken the state of n3") == 2, "the repairs")

        assert [(await node.read()).count for node in nodes.running.values()] == [3] * 3
        assert old.raft.current_term == term
        await deploy(nodes, Short)
        assert (await nodes.running[0].read()).count == 3
    assert "answers no reads until it has the state of a member that can apply" in caplog.text
    caplog.clear()
