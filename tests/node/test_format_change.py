"""A cluster changes to format 2 by itself, but only if that can keep its state."""

from datetime import datetime, timedelta, timezone
from typing import Any

from harness.servers.typed_nodes import EmptyFSM
from harness.typed_members import Members
from harness.waiting import until
from rafthttp import Node, StateMachine, command
from rafthttp.node import format_change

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


async def test_the_first_call_after_an_upgrade_is_exact_and_a_snapshot_follows(tmp_path):
    await write_old_log(tmp_path, Members(Notes, format_number=1))
    async with Node(Notes, data_dir=tmp_path) as node:
        assert (await node.call(Notes.note, MIDNIGHT)).day == 2
        await until(lambda: node.raft.stats()["last_snapshot_index"], "a snapshot")


async def test_a_state_that_format_2_cannot_keep_is_named_and_a_release_can_mend_it(
    tmp_path, caplog, monkeypatch
):
    monkeypatch.setattr(format_change, "_UNFIT_SECONDS", 0.5)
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
        await node.call(MendedNotes.untag)
        await until(lambda: fsm.rules.is_format_2, "format 2")
