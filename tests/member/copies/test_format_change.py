"""A cluster changes to format 2 by itself, but only if that can keep its state."""

import os
import sys
from datetime import UTC, datetime, timedelta, timezone
from typing import Any

import pytest

from harness.servers.typed_nodes import EmptyFSM, TypedNodes
from harness.state.typed_members import Members
from harness.waiting import until
from rafthttp import Node, StateMachine, command
from rafthttp.features.cluster_state import ClusterState
from rafthttp.member.copies import format_change as change
from rafthttp.state.replica import forking
from rafthttp.state.replica.fsm import TypedFSM
from rafthttp.state.replica.rules import Rules

MIDNIGHT = datetime(2026, 1, 2, tzinfo=timezone(timedelta(hours=2)))


class Notes(StateMachine):
    notes: dict[str, Any]

    @command
    def note(self, at: datetime) -> datetime:
        self.notes["at"] = at
        return at

    @command
    def tag(self) -> None:
        self.notes["tags"] = {"a"}


class MendedNotes(Notes):
    @command
    def untag(self) -> None:
        del self.notes["tags"]


async def write_old_log(directory, members):
    """Leave a data directory with the entries of a cluster in format 1."""
    async with Node(EmptyFSM(), data_dir=directory) as node:
        for log in members.log:
            await node.apply(log.data)


@pytest.mark.slow
@pytest.mark.varying
async def test_the_first_call_after_an_upgrade_is_exact_and_a_snapshot_follows(tmp_path, caplog):
    await write_old_log(tmp_path, Members(Notes, format_number=1))
    async with Node(Notes, data_dir=tmp_path) as node:
        assert (await node.call(Notes.note, MIDNIGHT)).day == 2
        await until(lambda: node.raft.stats()["last_snapshot_index"], "a snapshot")
    assert caplog.text.count("the cluster has changed to format 2") == 1


@pytest.mark.slow
async def test_a_member_warns_once_that_it_cannot_go_back(tmp_path, caplog, monkeypatch):
    async def run(*, is_upgrade=False):
        caplog.clear()
        async with Node(Notes, data_dir=tmp_path) as node:
            await node.call(Notes.note, MIDNIGHT)
            if is_upgrade:
                fsm, stats = node._typed.fsm, node.raft.stats
                await until(lambda: 0 < fsm.activated_index <= stats()["last_snapshot_index"])
        return [one.levelname for one in caplog.records if "can go back" in one.message]

    with monkeypatch.context() as earlier:
        earlier.setattr(ClusterState, "version", ClusterState.version - 1)
        assert await run() == []
        assert await run() == []
    assert await run(is_upgrade=True) == ["WARNING"]
    assert f"changed to version {ClusterState.version} of ClusterState" in caplog.text
    assert await run() == []


@pytest.mark.slow
@pytest.mark.skipif(sys.platform != "linux", reason="only Linux forks")
@pytest.mark.parametrize("is_killed", [False, True])
async def test_a_forked_process_checks_a_large_state(tmp_path, caplog, monkeypatch, is_killed):
    parent, trial, own_checks = os.getpid(), change.TrialSnapshot, []

    def check(rules):
        if is_killed and os.getpid() != parent:
            os._exit(0)
        own_checks.append(rules)
        return trial(rules)

    monkeypatch.setattr(change, "TrialSnapshot", check)
    monkeypatch.setattr(forking, "is_large", lambda _: True)
    members = Members(Notes, format_number=1)
    members.call(Notes.tag)
    await write_old_log(tmp_path, members)
    async with Node(Notes, data_dir=tmp_path):
        await until(lambda: "cannot keep the field notes of Notes" in caplog.text, "a warning")
    assert len(own_checks) == is_killed


async def test_a_failed_snapshot_after_the_change_is_logged(tmp_path, caplog, monkeypatch):
    def fail(_):
        raise OSError("no space left")

    await write_old_log(tmp_path, Members(Notes, format_number=1))
    monkeypatch.setattr(TypedFSM, "snapshot", fail)
    async with Node(Notes, data_dir=tmp_path):
        await until(lambda: "could not be taken: no space left" in caplog.text, "an error")
    assert "ERROR" in caplog.text


@pytest.mark.slow
@pytest.mark.parametrize("is_fit", [True, False])
async def test_an_outdated_check_is_repeated_when_the_last_member_is_there(
    tmp_path, caplog, monkeypatch, is_fit
):
    checks = []
    trial = change.TrialSnapshot
    monkeypatch.setattr(
        change, "TrialSnapshot", lambda rules: checks.append(id(rules.machine)) or trial(rules)
    )
    monkeypatch.setattr(change, "_VALID_SECONDS", 0.0)
    nodes = TypedNodes[Any](tmp_path, EmptyFSM)
    try:
        node, _ = [await nodes.start(number, EmptyFSM()) for number in (0, 1)]
        for log in Members(Notes, format_number=1).log:
            await node.apply(log.data)
        for number in (0, 1):
            await nodes.stop(number)
        node, other = [await nodes.start(number, Notes) for number in (0, 1)]
        await until(lambda: len(checks) == 2, "both members check their state")
        await (
            node.call(Notes.note, datetime(2026, 1, 2, tzinfo=UTC))
            if is_fit
            else node.call(Notes.tag)
        )
        await other.read()
        assert len(checks) == 2
        if not is_fit:  # the last member would find the value in its first check
            monkeypatch.setattr(
                change,
                "TrialSnapshot",
                lambda rules: trial(
                    rules if rules.machine in (node.state, other.state) else Rules(Notes())
                ),
            )
        await nodes.start(2, Notes)
        fsm = node._typed.fsm
        if is_fit:
            await until(lambda: fsm.rules.is_format_2, "format 2")
            assert {id(node.state), id(other.state)} <= {*checks[2:]}
        else:
            await until(lambda: "format 2 cannot keep" in caplog.text, "a warning")
            assert fsm.rules.is_format_1
    finally:
        await nodes.close()


@pytest.mark.slow
async def test_a_state_that_format_2_cannot_keep_is_named_and_a_release_can_mend_it(
    tmp_path, caplog, monkeypatch
):
    monkeypatch.setattr(change, "_UNFIT_SECONDS", 0.5)
    members = Members(Notes, format_number=1)
    members.call(Notes.tag)
    await write_old_log(tmp_path, members)
    async with Node(MendedNotes, data_dir=tmp_path) as node:
        fsm = node._typed.fsm
        await until(lambda: fsm.rules.is_active("untag"), "the new command is active")
        assert fsm.rules.is_format_1
        assert (
            "format 2 cannot keep the field notes of MendedNotes: a value is or has a set"
            in caplog.text
        )
        assert "still stored in format 1" in (await node._runner.running.overview()).detail
        await node.call(MendedNotes.untag)
        await until(lambda: fsm.rules.is_format_2, "format 2")
