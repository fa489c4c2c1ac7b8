"""A program with `oldest` opens an older state, and never applies a command by rules it lacks."""

import asyncio
import io
import itertools
from contextlib import suppress

import pytest

from harness.servers.typed_nodes import TypedNodes
from harness.state.linked_copies import LinkedHost
from harness.state.typed_members import Members
from harness.waiting import until
from rafthttp import (
    Node,
    PausedError,
    RaftError,
    ReplicaFailedError,
    StateMachine,
    VersionError,
    cli,
    command,
)
from rafthttp.member.operations.backups import describe
from rafthttp.raft.offline.backup_file import write_backup

LACKS = "only has the rules from version 2 on"


class Old(StateMachine):
    applied: dict[str, int]

    @command
    def add(self, name: str) -> int:
        self.applied[name] = self.entry.version
        return self.entry.version


class New(Old):
    version = 3
    oldest = 2


async def old_backup():
    async with Node(Old) as node:
        await node.call(Old.add, "old")
        meta = await node.raft.snapshot()
        with node.raft._driver.snapshots.store.open(meta.id)[1] as source:
            return meta, source.read()


@pytest.mark.parametrize("format_number", [1, 2])
def test_an_old_snapshot_takes_the_activation_and_no_command_before_it(format_number):
    members = Members(Old, format_number=format_number)
    members.call(Old.add, "old")
    new, entry = members.first.restarted(New), members.log[-1]
    assert new.fsm.rules.refusal is None
    with pytest.raises(VersionError if format_number == 1 else PausedError):
        members.call_on(new, New.add, "early")
    with pytest.raises(VersionError, match=LACKS):
        new.fsm.rules.check_writable(entry.data)
    with pytest.raises(ReplicaFailedError, match=LACKS):
        new.fsm.apply(entry)
    members.members = [new]
    new.fsm.rules.check_writable(new.fsm.activation())
    members.apply(new.fsm.activation())
    members.call(New.add, "new")
    assert new.state.applied == {"old": 1, "new": 3}


@pytest.mark.slow
async def test_a_backup_below_oldest_is_restored_and_the_first_call_waits(tmp_path):
    meta, data = await old_backup()

    async def pieces():
        yield data

    with (tmp_path / "backup").open("wb") as file:
        await write_backup(file, describe(meta, None), pieces())
    arguments = ["restore", str(tmp_path / "backup"), "--data-dir", str(tmp_path / "data")]
    assert await asyncio.to_thread(cli.run, arguments) == 0
    for name in ("first", "second"):
        async with Node(New, data_dir=tmp_path / "data") as node:
            await node.call(New.add, name)
            applied = node.state.applied
    assert applied == {"old": 1, "first": 3, "second": 3}


@pytest.mark.slow
async def test_a_worker_follows_its_member_through_the_restore_of_a_backup_below_oldest():
    meta, data = await old_backup()
    async with LinkedHost() as host:
        node = await host.start(Node(New))
        copy = await host.add(New)
        await copy.call(New.add, "undone")
        await node.raft.restore(meta, io.BytesIO(data))
        assert await copy.call(New.add, "new") == 3
        assert (await copy.read()).applied == {"old": 1, "new": 3}


@pytest.mark.wide
async def test_calls_that_are_under_way_during_such_a_restore_stop_no_member(tmp_path):
    meta, data = await old_backup()

    async def write(node):
        for number in itertools.count():
            with suppress(RaftError):
                await node.call(New.add, f"{node.id} {number}")

    async with TypedNodes(tmp_path, New) as nodes:
        running = list(nodes.running.values())
        writers = [asyncio.create_task(write(node)) for node in running * 4]
        try:
            await until(lambda: len(running[0].state.applied) > 10)
            await nodes.running[nodes.leader].raft.restore(meta, io.BytesIO(data))
            states = [node._typed.fsm.application for node in running]  # also before the activation
            await until(lambda: all("old" in state.applied for state in states))
            await until(lambda: all(len(state.applied) > 3 for state in states))
        finally:
            for one in writers:
                one.cancel()
            await asyncio.gather(*writers, return_exceptions=True)
        for node in running:
            assert await node.call(New.add, "last") == 3
            assert {name for name, by in node.state.applied.items() if by != 3} == {"old"}
