"""A release that deletes a command without the mark costs no member its log or its vote."""

import asyncio
import itertools
import logging
import re
from contextlib import suppress
from dataclasses import replace

import pytest

from harness.servers.deployments import deploy, guard_of
from harness.servers.typed_nodes import TypedNodes
from harness.waiting import until
from rafthttp import Outcome, RaftError, StateMachine, VersionError, command
from rafthttp.member.copies import repair
from rafthttp.member.copies.guard import CopyGuard
from rafthttp.member.releases.lacking_commands import LackingCommands
from rafthttp.raft.errors import NothingNewToSnapshotError
from rafthttp.state.replica import history
from rafthttp.state.sessions.envelope import plain

pytestmark = pytest.mark.slow


class Short(StateMachine):
    version = 2
    oldest = 1
    count: int = 0

    @command
    def add(self) -> None:
        self.count += 1


class Long(Short):
    version = 1

    @command
    def double(self) -> None:
        self.count *= 2


class ShortInTens(Short):
    @command
    def add(self) -> None:
        self.count += 10


@pytest.mark.wide
@pytest.mark.parametrize("leader", [0, 2], ids=["new leader", "old leader"])
async def test_the_start_warns_and_the_leader_refuses_the_calls(tmp_path, caplog, leader):
    async with TypedNodes(tmp_path, Long) as nodes:
        old = nodes.running[2]
        await old.call(Long.add)
        await deploy(nodes, Short, 0, 1)
        await nodes.running[1].read()
        await nodes.let_lead(leader)
        fsm = nodes.running[leader]._typed.fsm
        await until(lambda: fsm.refused_commands, "the leader knows")

        with pytest.raises(VersionError, match="without the command double"):
            await old.call(Long.double)
        await old.call(Long.add)
        assert [(await node.read()).count for node in nodes.running.values()] == [2] * 3
    assert "lacks Short.double()" in caplog.text
    assert "@command(removed=True)" in caplog.text


@pytest.mark.wide
async def test_copies_that_meet_a_call_are_withheld_and_repaired(tmp_path, caplog, monkeypatch):
    caplog.set_level(logging.WARNING)
    monkeypatch.setattr(LackingCommands, "note", lambda *_: None)
    async with TypedNodes(tmp_path, Long) as nodes:
        old = nodes.running[2]
        await old.call(Long.add)
        await deploy(nodes, Short, 0, 1)
        await nodes.running[1].read()
        await nodes.let_lead(2)
        term = old.raft.current_term

        await old.call(Long.double)
        await old.call(Long.add)
        await until(lambda: caplog.text.count("has taken the state of n3") == 2, "the repairs")

        assert [(await node.read()).count for node in nodes.running.values()] == [3] * 3
        assert old.raft.current_term == term
        assert len(list(tmp_path.glob("*/replaced/state-*"))) == 2
        await deploy(nodes, Short)
        assert (await nodes.running[0].read()).count == 3
    assert "answers no reads until it has the state of a member that can apply" in caplog.text
    caplog.clear()


def watch_rounds(node, monkeypatch):
    """Return a list that gets the log index about which each round of the leader asks a node."""
    indexes = []
    report = guard_of(node).report

    def note_round(digest, question):
        if question.begins_round:
            indexes.append(question.index)
        return report(digest, question)

    monkeypatch.setattr(guard_of(node), "report", note_round)
    return indexes


async def leave_n3_behind(nodes, release):
    """Give n1 and n2 a release, and stop n3. Return a call of `double` that n3 has encoded."""
    await nodes.running[2].call(Long.add)
    for node in nodes.running.values():
        await node.read()
    _, entry = nodes.running[2]._typed.fsm.encode(Long.double, (), {})
    await deploy(nodes, release, 0, 1)
    await nodes.running[1].read()
    guards = [guard_of(nodes.running[number]) for number in (0, 1)]
    await until(lambda: all(guard._start.late_until for guard in guards), "both have caught up")
    await nodes.stop(2)
    return entry


async def let_all_skip(nodes, entry):
    guards = [guard_of(node) for node in nodes.running.values()]
    for node in itertools.cycle(nodes.running.values()):
        try:
            await node.raft.apply(plain(entry))
        except RaftError as error:
            if error.outcome is Outcome.UNKNOWN:  # the leader has logged it, and gives no result
                break
        await asyncio.sleep(0.01)
    await until(lambda: all(guard.withheld() for guard in guards), "all copies are withheld")


@pytest.mark.wide
async def test_a_member_that_needs_a_snapshot_is_not_asked_to_lead(tmp_path, caplog, monkeypatch):
    monkeypatch.setattr(LackingCommands, "note", lambda *_: None)
    monkeypatch.setattr(repair, "_STEP_SECONDS", 1.0)
    async with TypedNodes(tmp_path, Long) as nodes:
        entry = await leave_n3_behind(nodes, Short)
        for node in nodes.running.values():
            node.raft.reload_config(replace(node.raft.reloadable_config(), trailing_logs=0))
            await node.call(Short.add)
        for node in nodes.running.values():
            await node.read()
            with suppress(NothingNewToSnapshotError):
                await node.raft.snapshot()
        await let_all_skip(nodes, entry)

        rounds = watch_rounds(await nodes.start(2), monkeypatch)
        await until(lambda: len(rounds) >= 3, "rounds of the leader")
        assert "transferring leadership to n3" not in caplog.text
        assert "restart n1 with a release that can" in caplog.text

        await deploy(nodes, Long, 0)
        await until(lambda: not guard_of(nodes.running[1]).withheld(), "the repair")
        await until(lambda: all(node.state.count == 6 for node in nodes.running.values()))
    caplog.clear()


@pytest.mark.wide
async def test_a_member_that_goes_back_knows_the_commands_before_its_skip(
    tmp_path, caplog, monkeypatch
):
    monkeypatch.setattr(LackingCommands, "note", lambda *_: None)
    async with TypedNodes(tmp_path, Long) as nodes:
        entry = await leave_n3_behind(nodes, Short)
        for _ in range(3):
            await nodes.running[0].call(Short.add)
        await nodes.running[0].read()
        last_command = nodes.running[0]._typed.fsm.history.index
        await let_all_skip(nodes, entry)

        await deploy(nodes, Long, 0)

        assert guard_of(nodes.running[0]).checked_index >= last_command
        await until(lambda: not guard_of(nodes.running[1]).withheld(), "the repair")
        assert [(await node.read()).count for node in nodes.running.values()] == [8, 8]
    caplog.clear()


@pytest.mark.wide
@pytest.mark.interpreted
async def test_a_member_that_goes_back_finds_another_outcome_just_before_its_skip(
    tmp_path, caplog, monkeypatch
):
    monkeypatch.setattr(LackingCommands, "note", lambda *_: None)
    monkeypatch.setattr(history, "_SAMPLE_INTERVAL_NS", 10**12)  # no checksum shows the state
    async with TypedNodes(tmp_path, Long) as nodes:
        entry = await leave_n3_behind(nodes, ShortInTens)
        await nodes.running[0].call(ShortInTens.add)
        await let_all_skip(nodes, entry)

        await deploy(nodes, Long, 0)
        await until(lambda: re.search("the replay of the log differs|has taken", caplog.text))

        assert guard_of(nodes.running[0]).withheld()
        assert nodes.running[1]._typed.fsm.application.count == 11
    caplog.clear()


@pytest.mark.wide
async def test_a_late_member_with_another_outcome_repairs_no_copy(tmp_path, caplog, monkeypatch):
    monkeypatch.setattr(LackingCommands, "note", lambda *_: None)
    monkeypatch.setattr(repair, "_FIRST_REMINDER_SECONDS", 0.0)
    monkeypatch.setattr(repair, "_REMINDER_SECONDS", 0.1)
    async with TypedNodes(tmp_path, Long) as nodes:
        entry = await leave_n3_behind(nodes, ShortInTens)
        await nodes.running[0].call(ShortInTens.add)
        await nodes.running[0].call(ShortInTens.add)
        await let_all_skip(nodes, entry)

        await nodes.start(2)
        await until(
            lambda: re.search("another outcome there|only after a restart|has taken", caplog.text)
        )

        counts = [nodes.running[number]._typed.fsm.application.count for number in (0, 1)]
        assert counts == [21, 21]
    caplog.clear()


@pytest.mark.wide
@pytest.mark.interpreted
async def test_a_majority_repairs_a_copy_that_was_late_before_its_skip(
    tmp_path, caplog, monkeypatch
):
    monkeypatch.setattr(history, "_SAMPLE_INTERVAL_NS", 0)  # each checksum then shows the state
    async with TypedNodes(tmp_path, Long) as nodes:
        old = nodes.running[2]
        await old.call(Long.add)
        await nodes.running[0].read()
        await nodes.stop(0)
        await old.call(Long.add)
        await old.call(Long.add)
        await old.call(Long.double)

        new = await nodes.start(0, ShortInTens)
        await until(lambda: "n1 has taken the state" in caplog.text, "the repair")

        assert (await new.read()).count == 6
    caplog.clear()


@pytest.mark.wide
async def test_a_skip_does_not_store_what_has_run_late_as_the_first_run(
    tmp_path, caplog, monkeypatch
):
    async with TypedNodes(tmp_path, Long) as nodes:
        old = nodes.running[2]
        await old.call(Long.add)
        await nodes.running[0].read()
        await nodes.stop(0)
        # n1 misses two commands: one that its next release runs differently, and one that it lacks.
        await old.call(Long.add)
        await old.read()
        missed_index = old._typed.fsm.history.index
        await old.call(Long.double)
        assert not hasattr(ShortInTens, "double")
        # Only the skip can then add a checkpoint, and no repair takes it away.
        monkeypatch.setattr(CopyGuard, "_collect_values", lambda self, _: self._collect_findings())
        monkeypatch.setattr(CopyGuard, "awaits_repair", False)
        late = await nodes.start(0, ShortInTens)
        await until(guard_of(late).withheld, "the skip")
        assert late._typed.fsm.application.count > 10  # it has added ten for the missed command

        await deploy(nodes, Long, 0)

        # With that count as a checkpoint, the right replay would look like one that differs.
        assert guard_of(nodes.running[0]).checked_index < missed_index
        assert (await nodes.running[0].read()).count == (1 + 1) * 2
    caplog.clear()


@pytest.mark.wide
async def test_a_skip_during_a_repair_that_fails_is_remembered(tmp_path, caplog, monkeypatch):
    monkeypatch.setattr(LackingCommands, "note", lambda *_: None)
    async with TypedNodes(tmp_path, Long) as nodes:
        old = nodes.running[2]
        await old.call(Long.add)
        await deploy(nodes, Short, 0)
        new = nodes.running[0]
        await new.read()
        await nodes.let_lead(2)

        with guard_of(new).repairing("n2"):
            await old.call(Long.double)
            await old.read()
            index = old.raft.applied_index
            await until(lambda: new.raft.applied_index >= index, "the skip")

        assert guard_of(new).withheld()
        await until(lambda: not guard_of(new).withheld(), "the repair")
        assert (await new.read()).count == 2
    caplog.clear()
