"""A member feeds its workers at no cost for a stopped one, and holds a release back for them."""

import asyncio
import shutil
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from harness.servers.typed_nodes import TypedNodes
from harness.state.linked_copies import LinkedHost
from harness.state.paused_shops import CentShop, EuroShop
from harness.suite.sizes import some_quick
from harness.waiting import until
from rafthttp import (
    Config,
    Node,
    Outcome,
    PausedError,
    RaftError,
    StateMachine,
    VersionError,
    command,
)
from rafthttp.member import agreement
from rafthttp.member.releases import activation
from rafthttp.node.member_process import feed
from rafthttp.raft.errors import CorruptLogError
from rafthttp.state.builtin.versions import Versions


class Notes(StateMachine):
    notes: list[str]

    @command
    def add(self, note: str) -> int:
        self.notes.append(note)
        return len(self.notes)


class MoreNotes(Notes):
    @command
    def clear(self) -> None:
        self.notes.clear()


def is_active(node: Node[Any]) -> bool:
    assert node._typed is not None
    return not node._typed.fsm.rules.differ


@pytest.mark.parametrize(
    "source", some_quick(["cache", "disk", "snapshot", "damaged disk"], every=4)
)
async def test_a_stopped_worker_costs_no_memory_and_catches_up(
    source: str, tmp_path: Path, monkeypatch, caplog
) -> None:
    async with LinkedHost() as host:
        node = await host.start(Node(Notes, data_dir=tmp_path, config=Config(trailing_logs=2)))
        copy = await host.add(Notes)
        await copy.call(Notes.add, "a")
        history, (fed,) = copy.typed.fsm.history, host.feeds._feeds
        if "disk" in source:
            node.raft._driver.cache._retained_bytes_max = 0
        copy.pause()
        for _ in range(8):
            await asyncio.gather(*(node.call(Notes.add, "x" * 50_000) for _ in range(10)))
            fed.flush()
        if source == "snapshot":
            await node.raft.snapshot()
            node.raft._driver.cache._drop(node.raft.applied_index, 1 << 30, 1, 0)
        elif source == "damaged disk":

            def fail(*_: object) -> None:
                raise CorruptLogError("a record is damaged")

            monkeypatch.setattr(node.raft._log_store, "get_records", fail)
        assert 0 < fed.channel.transport.get_write_buffer_size() < 1 << 19
        copy.resume()
        assert len((await copy.read()).notes) == 81
        assert (copy.typed.fsm.history is history) == (source in ("cache", "disk"))
        assert ("a record is damaged" in caplog.text) == (source == "damaged disk")
        await host.assert_equal(copy)


@pytest.mark.slow
@pytest.mark.parametrize("is_successor", [True, False])
async def test_a_new_member_gives_old_workers_time_to_come_back(
    is_successor: bool, tmp_path: Path, monkeypatch, caplog
) -> None:
    async with LinkedHost() as host:
        monkeypatch.setattr(agreement, "_PAUSE_SECONDS", 0.01)
        monkeypatch.setattr(activation, "_INACTIVE_SECONDS", 0.02)
        monkeypatch.setattr(feed, "_RETURN_SECONDS", 1000.0)
        async with Node(Notes, data_dir=tmp_path) as old:
            await old.call(Notes.add, "a")
        node = await host.start(Node(MoreNotes, data_dir=tmp_path), is_successor=is_successor)
        await until(lambda: "has a worker that runs another program" in caplog.text)
        assert "restart its web server and any `rafthttp worker`" in caplog.text
        assert not is_active(node)
        monkeypatch.setattr(feed, "_RETURN_SECONDS", 0.0)
        await until(lambda: is_active(node))


@pytest.mark.wide
@pytest.mark.parametrize("leads", [True, False])
async def test_no_release_is_activated_while_a_worker_runs_the_old_program(
    leads: bool, tmp_path: Path, monkeypatch, caplog
) -> None:
    async with LinkedHost() as host:
        monkeypatch.setattr(agreement, "_PAUSE_SECONDS", 0.01)
        monkeypatch.setattr(activation, "_INACTIVE_SECONDS", 0.05)
        monkeypatch.setattr(activation, "_INACTIVE_REMINDER_SECONDS", 0.05)
        async with TypedNodes[Any](tmp_path, Notes) as nodes:
            await nodes.running[0].call(Notes.add, "a")
            for number in range(3):
                await nodes.stop(number)
                await nodes.start(number, MoreNotes)
                if number == 0:
                    node = await host.start(nodes.running[0])
                    old, new = await host.add(Notes), await host.add(MoreNotes)
                await nodes.running[number].read()
            await lead(nodes, 0 if leads else 1)
            caplog.clear()
            await until(lambda: f"because {node.id} has a worker that runs another" in caplog.text)
            assert await old.call(Notes.add, "b") == 2
            with pytest.raises(VersionError):
                await new.call(MoreNotes.clear)
            await old.link.close()
            await until(lambda: is_active(node))
            await new.call(MoreNotes.clear)
            assert (await new.read()).notes == []


async def lead(nodes: TypedNodes[Any], number: int) -> None:
    """Let a member lead."""
    wanted = nodes.running[number]
    while (leader := await until(lambda: wanted.leader)).id != wanted.id:
        with suppress(RaftError):
            node = next(one for one in nodes.running.values() if one.id == leader.id)
            await node.leadership_transfer(wanted.id)
        await wanted.read()


@pytest.mark.wide
@pytest.mark.parametrize("event", ["snapshot", "lost disk", "backup"])
async def test_a_followers_worker_gets_the_state_that_the_leader_sends(
    event: str, tmp_path: Path
) -> None:
    async with LinkedHost() as host, TypedNodes[Any](tmp_path, Notes) as nodes:
        await lead(nodes, 1)
        other, node = nodes.running[1], await host.start(nodes.running[0])
        copy = await host.add(Notes)
        await copy.call(Notes.add, "a")
        await copy.read()
        if event == "backup":
            await other.read()
            meta = await other.raft.snapshot()
            await copy.call(Notes.add, "undone")
            await copy.read()
            await lead(nodes, 1)
            store = other.raft._driver.snapshots.store
            assert store is not None
            with store.open(meta.id)[1] as source:
                await other.raft.restore(meta, source)
        else:
            directory = node._runner.settings.data_dir
            await host.kill()
            await nodes.stop(0)
            for _ in range(5):
                await other.call(Notes.add, "a")
            for one in nodes.running.values():
                one.raft.reload_config(replace(one.raft.reloadable_config(), trailing_logs=0))
                await one.read()
                await one.raft.snapshot()
            # The former leader may have a request with these entries that waits for a connection.
            await lead(nodes, 2)
            if event == "lost disk":
                assert directory is not None
                shutil.rmtree(directory)
            await host.start(await nodes.start(0))
        count = 2 if event == "backup" else 7
        writing = asyncio.create_task(copy.call(Notes.add, "a"))
        while not writing.done():
            assert copy.state.notes[0] == "a"  # it never goes back to the initial state
            await asyncio.wait([writing], timeout=0.001)
        assert await writing == count
        assert (await copy.read()).notes == ["a"] * count
        assert host.node.raft._driver.inbound.installer.received
        await host.assert_equal(copy)


@pytest.mark.slow
async def test_a_new_member_refuses_an_old_workers_command_at_once_in_a_pause(
    tmp_path: Path, monkeypatch
) -> None:
    async with LinkedHost() as host:
        monkeypatch.setattr(feed, "_RETURN_SECONDS", 0.0)
        node = await host.start(Node(CentShop, data_dir=tmp_path))
        await until(lambda: is_active(node))
        worker = await host.add(CentShop)
        await worker.call(CentShop.add, 100)
        worker.pause()
        unanswered = asyncio.create_task(worker.call(CentShop.add, 450))
        await until(lambda: len(node.state.orders) == 2)
        await node.call(Versions.begin_pause)
        await host.kill()
        worker.link._channel.transport.abort()  # the answer is lost
        monkeypatch.setattr(feed, "_RETURN_SECONDS", 1000.0)  # no activation ends the pause
        await host.start(Node(EuroShop, data_dir=tmp_path), is_successor=True)

        with pytest.raises(PausedError) as retried:
            await unanswered
        with pytest.raises(PausedError) as refused:
            await worker.call(CentShop.add, 200)

        assert retried.value.outcome is Outcome.UNKNOWN
        assert refused.value.outcome is Outcome.DEFINITE
