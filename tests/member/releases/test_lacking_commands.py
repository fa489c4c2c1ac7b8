"""A release that deletes a command without the mark costs no member its log or its vote."""

import logging
import re
from contextlib import suppress
from dataclasses import replace

import pytest

from harness.servers.deployments import deploy
from harness.servers.typed_nodes import TypedNodes
from harness.waiting import until
from rafthttp import RaftError, StateMachine, VersionError, command
from rafthttp.member.releases.lacking_commands import LackingCommands
from rafthttp.raft.errors import NothingNewToSnapshotError
from rafthttp.state.sessions.envelope import plain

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


async def leave_behind(nodes):
    """Stop n3, which alone has the old release, and delete the entries that it lacks."""
    await deploy(nodes, Short, 0, 1)
    await nodes.running[1].read()
    await lead(nodes, 0)
    await nodes.stop(2)
    await nodes.running[0].call(Short.add)
    for node in nodes.running.values():
        await node.read()
        node.raft.reload_config(replace(node.raft.reloadable_config(), trailing_logs=0))
    await nodes.running[0].call(Short.add)
    for node in nodes.running.values():
        await node.read()
        with suppress(NothingNewToSnapshotError):
            await node.raft.snapshot()


@pytest.mark.parametrize("fails_a_repair", [False, True])
async def test_an_old_member_that_needs_a_snapshot_repairs_the_others(
    tmp_path, caplog, monkeypatch, fails_a_repair
):
    caplog.set_level(logging.INFO)
    monkeypatch.setattr(LackingCommands, "note", lambda *_: None)
    async with TypedNodes(tmp_path, Long) as nodes:
        await nodes.running[2].call(Long.add)
        _, entry = nodes.running[2]._typed.fsm.encode(Long.double, (), {})
        await leave_behind(nodes)
        with pytest.raises(RaftError, match="can apply its log"):
            await nodes.running[nodes.leader].raft.apply(plain(entry))
        for node in nodes.running.values():
            guard = node._runner.parts().copy.guard
            await until(guard.withheld, "the copy is withheld")
            if fails_a_repair:
                with guard.repairing("another"):
                    pass
        caplog.clear()

        await nodes.start(2)
        await until(lambda: caplog.text.count("has taken the state of") == 2, "the repairs")

        assert "Receiving the snapshot" in caplog.text
        assert [(await node.read()).count for node in nodes.running.values()] == [6] * 3
    caplog.clear()


async def test_a_copy_that_is_withheld_for_another_reason_sends_no_snapshot(tmp_path, caplog):
    async with TypedNodes(tmp_path, Long) as nodes:
        await nodes.running[2].call(Long.add)
        await leave_behind(nodes)
        for node in nodes.running.values():
            node._runner.parts().copy.guard._withhold_until_repair(1, "its replay differs")

        old = await nodes.start(2)
        caplog.clear()
        refusal = re.compile(r"No snapshot could be sent to n3: .* its replay differs")
        await until(lambda: refusal.search(caplog.text), "the refusal")

        assert old.state.count == 1
    caplog.clear()
