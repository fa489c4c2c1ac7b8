"""An ASGI worker's copy equals the member's state, whatever happens to the member."""

import asyncio
import io
import random
import shutil
import time
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any, ClassVar
from unittest.mock import Mock

import pytest

from harness.state.linked_copies import LinkedCopy, LinkedHost
from harness.waiting import until
from rafthttp import Config, Node, Outcome, Server, ShutdownError, StateMachine, command
from rafthttp.host.copy import state_copy
from rafthttp.host.protocol.link_format import CopyStart, ToWorker
from rafthttp.member.operations.backups import describe
from rafthttp.node.member_process import feed
from rafthttp.raft import MemorySnapshotStore, MemoryStore, restore_backup
from rafthttp.raft.offline.backup_file import write_backup
from rafthttp.raft.runtime.log.cache import LogCache
from rafthttp.raft.storage.protocols import SnapshotMeta
from rafthttp.state.builtin.versions import BEGIN_PAUSE
from rafthttp.state.encoding.methods import head_of
from rafthttp.state.replica.refusals import EarlierCommandError, LackingCommandError

QUICK = Config(
    heartbeat_timeout=0.1, election_timeout=0.1, leader_lease_timeout=0.1, trailing_logs=3
)


class Notes(StateMachine):
    slow: ClassVar[list[StateMachine]] = []
    notes: list[str]
    count: int = 0
    title: str = "untitled"

    @command
    def add(self, note: str) -> int:
        if any(self is one for one in self.slow):
            time.sleep(0.001)
        self.notes.append(note)
        self.count += 1
        self.title = note[:20]
        return self.count


class MoreNotes(Notes):
    @command
    def clear(self) -> None:
        self.notes.clear()


def history_of(copy: LinkedCopy) -> object:
    """Return what each load replaces."""
    return copy.typed.fsm.history


async def backup_of(node: Node[Any]) -> tuple[SnapshotMeta, bytes]:
    meta = await node.raft.snapshot()
    store = node.raft._driver.snapshots.store
    assert store is not None
    with store.open(meta.id)[1] as source:
        return meta, source.read()


@pytest.mark.slow
async def test_a_new_worker_loads_the_snapshot_and_the_log_behind_it() -> None:
    async with LinkedHost() as host:
        node = await host.start(Node(Notes, config=QUICK))
        for number in range(30):
            await node.call(Notes.add, str(number) * 50_000)
            if number == 25:
                await node.raft.snapshot()
        copy = await host.add(Notes)
        assert copy.state.count == 30
        await host.assert_equal(copy)


@pytest.mark.slow
async def test_readers_see_no_part_of_a_snapshot() -> None:
    async with LinkedHost() as host:
        node = await host.start(Node(Notes, config=QUICK))
        copy = await host.add(Notes)
        await asyncio.gather(*(node.call(Notes.add, f"{n:20000}") for n in range(200)))
        meta, data = await backup_of(node)
        await copy.call(Notes.add, "undone")
        restore = asyncio.create_task(node.raft.restore(meta, io.BytesIO(data)))
        while copy.state.count != 200:
            assert len(copy.state.notes) == copy.state.count == 201
            await asyncio.sleep(0)
        await restore
        assert await copy.call(Notes.add, "a") == len(copy.state.notes) == 201
        await host.assert_equal(copy)


@pytest.mark.parametrize("batch", [1, 100])
async def test_a_copy_that_catches_up_lets_other_tasks_run(batch: int, monkeypatch) -> None:
    async with LinkedHost() as host:
        node = await host.start(Node(Notes))
        copy = await host.add(Notes)
        monkeypatch.setattr(Notes, "slow", [copy.state])
        copy.pause()
        for _ in range(100 // batch):
            await asyncio.gather(*(node.call(Notes.add, "a") for _ in range(batch)))
            host.feeds._flush()
        copy.resume()
        while (before := copy.state.count) < 100:
            await asyncio.sleep(0)
            assert copy.state.count - before <= 6


@pytest.mark.slow
async def test_a_copy_is_kept_when_its_member_is_replaced(tmp_path: Path) -> None:
    async with LinkedHost() as host:
        await host.start(Node(Notes, data_dir=tmp_path))
        copy = await host.add(Notes)
        await copy.call(Notes.add, "a")
        history = history_of(copy)
        await host.kill()
        await host.start(Node(Notes, data_dir=tmp_path))
        assert await copy.call(Notes.add, "b") == 2
        assert history_of(copy) is history
        await host.assert_equal(copy)


@pytest.mark.slow
@pytest.mark.parametrize("count", [0, 2, 9])
async def test_a_copy_takes_the_state_of_a_member_with_another_log(count: int) -> None:
    async with LinkedHost() as host:
        old = await host.start(Node(Notes))
        copy = await host.add(Notes)
        for _ in range(2):
            await old.call(Notes.add, "old")
        await copy.read()
        await host.kill()
        node = Node(Notes)
        await node.start()
        for _ in range(count):
            await node.call(Notes.add, "new")
        await host.start(node)
        assert (await copy.read()).notes == ["new"] * count
        assert copy.state.title == ("new" if count else "untitled")
        await host.assert_equal(copy)


@pytest.mark.slow
async def test_a_copy_takes_a_backup_that_was_restored_while_its_member_was_down() -> None:
    async with LinkedHost() as host:
        node = await host.start(Node(Notes))
        copy, server = await host.add(Notes), Server(node.id, node.address)
        await copy.call(Notes.add, "kept")
        meta, data = await backup_of(node)
        await copy.call(Notes.add, "undone")
        await host.kill()

        async def pieces() -> AsyncIterator[bytes]:
            yield data

        file, log, snapshots = io.BytesIO(), MemoryStore(), MemorySnapshotStore()
        await write_backup(file, describe(meta, "old"), pieces())
        file.seek(0)
        restore_backup(file, log, snapshots, server)
        await host.start(Node(Notes, id=server.id, log_store=log, snapshot_store=snapshots))
        assert (await copy.read()).notes == ["kept"]
        assert await copy.call(Notes.add, "a") == 2
        await host.assert_equal(copy)


@pytest.mark.slow
async def test_a_copy_that_differs_is_loaded_again(monkeypatch, caplog) -> None:
    async with LinkedHost() as host:
        monkeypatch.setattr(feed, "_STATUS_SECONDS", 0.01)
        monkeypatch.setattr(state_copy, "_RELOAD_PAUSES", (0.01, 0.02))
        await host.start(Node(Notes))
        copy, other = await host.add(Notes), await host.add(Notes)
        history = history_of(other)
        for count in (1, 2):
            copy.state.count += 100
            assert await copy.call(Notes.add, "a") == count
            await until(lambda count=count: copy.state.count == count)
            assert caplog.text.count("differs from that of its member") == count
            await host.assert_equal(copy)
        assert history_of(other) is history


@pytest.mark.slow
@pytest.mark.parametrize("has_snapshot", [False, True])
async def test_a_copy_of_an_older_program_refuses_all_calls(has_snapshot: bool, caplog) -> None:
    async with LinkedHost() as host:
        node = await host.start(Node(MoreNotes))
        await node.call(MoreNotes.add, "a")
        await node.call(MoreNotes.clear)
        if has_snapshot:
            await node.raft.snapshot()
        copy = await host.add(Notes)
        for call in (copy.read(), copy.call(Notes.add, "b")):
            with pytest.raises(ShutdownError, match="Restart the web server") as raised:
                await call
            assert raised.value.outcome is Outcome.DEFINITE
        assert caplog.text.count("cannot keep its copy of the state") == 1
        await host.kill()
        await host.start(Node(Notes))
        await until(lambda: copy.link.failure is None, "the copy fits the next member")
        assert await copy.call(Notes.add, "c") == 1


@pytest.mark.slow
@pytest.mark.parametrize(
    ("error", "cause"), [(MemoryError(), "for lack of memory"), (SystemExit(3), "(SystemExit: 3)")]
)
async def test_a_copy_that_keeps_failing_is_loaded_again_after_growing_pauses(
    error: BaseException, cause: str, monkeypatch, caplog
) -> None:
    monkeypatch.setattr(state_copy, "_RELOAD_PAUSES", (0.001, 300))
    monkeypatch.setattr("rafthttp.host.copy.link._ATTACH_PAUSE_SECONDS", 0.005)
    async with LinkedHost() as host:
        node = await host.start(Node(Notes))
        copy = await host.add(Notes)
        failures = [error] * 3
        process_message = copy.link._copy._process_message

        def fail_or_process(*arguments: Any) -> bool:
            if failures:
                raise failures.pop()
            return process_message(*arguments)

        monkeypatch.setattr(copy.link._copy, "_process_message", fail_or_process)
        await node.call(Notes.add, "a")
        await until(lambda: not failures and copy.link.failure is None, "the copy works again")
        await host.assert_equal(copy)
    assert caplog.text.count(f"cannot keep its copy of the state {cause}") == 3
    assert "loads the state again in 0.004 s" in caplog.text


@pytest.mark.wide
@pytest.mark.parametrize(
    "seed",
    [
        *range(2),
        *(pytest.param(seed, marks=pytest.mark.soak) for seed in range(2, 60)),
    ],
)
async def test_copies_equal_the_member_under_random_faults(
    seed: int, tmp_path: Path, monkeypatch, caplog
) -> None:
    async with LinkedHost() as host:
        monkeypatch.setattr(feed, "_STATUS_SECONDS", 0.01)
        monkeypatch.setattr("rafthttp.host.copy.link._ATTACH_PAUSE_SECONDS", 0.005)
        rng, directory = random.Random(seed), tmp_path / "data"
        acknowledged: list[str] = []
        is_done = False

        async def start() -> None:
            node = await host.start(Node(Notes, data_dir=directory, config=QUICK))
            cache: LogCache = node.raft._driver.cache
            cache._retained_bytes_max = rng.choice([0, 1 << 20])

        async def use(copy: LinkedCopy, name: str) -> None:
            number = 0
            while not is_done:
                number += 1
                await copy.call(Notes.add, note := f"{name} {number} {'.' * (number % 7) * 2000}")
                assert note in copy.state.notes
                acknowledged.append(note)
                known = len(acknowledged)
                assert set(acknowledged[:known]) <= set((await copy.read()).notes)

        await start()
        copies = [await host.add(Notes) for _ in range(2)]
        for _ in range(2):
            is_done = False
            async with asyncio.TaskGroup() as group:
                for copy in [*copies, *copies]:
                    group.create_task(use(copy, f"{rng.random()}"))
                for fault in rng.choices(["cut", "kill", "pause", "snapshot", "worker"], k=5):
                    count, victim = len(acknowledged), rng.choice(copies)
                    if fault == "cut":
                        host.cut()
                    elif fault == "kill":
                        await host.kill()
                        await start()
                    elif fault == "pause" and victim.link.is_attached:
                        victim.pause()
                    elif fault == "worker":
                        await host.add(Notes)
                    await until(lambda count=count: len(acknowledged) > count + 3)
                    if fault in ("pause", "snapshot"):
                        await host.node.call(Notes.add, "")
                        await host.node.raft.snapshot()
                    victim.resume()
                is_done = True
            notes = [note for note in (await host.node.read()).notes if note]
            assert sorted(notes) == sorted(acknowledged)
            if rng.random() < 0.5:
                await host.node.call(Notes.add, "")
                meta, data = await backup_of(host.node)
                await copies[0].call(Notes.add, "undone")
                await host.node.raft.restore(meta, io.BytesIO(data))
            else:
                await host.kill()
                shutil.rmtree(directory)
                acknowledged.clear()
                await start()
            for copy in host.copies:
                await host.assert_equal(copy)
                await copy.call(Notes.add, "")  # in a new session, if the old one is forgotten
        assert "differs" not in caplog.text
        assert "internal error" not in caplog.text


def follow_member(copy, **message):
    """Attach a copy to a new member. Each member counts its epochs from 1."""
    copy.begin()
    copy.take(ToWorker(start=CopyStart(epoch=1, index=0, is_kept=True), **message), 0)
    copy.resume()


async def test_an_epoch_that_was_skipped_with_one_member_is_followed_with_the_next(monkeypatch):
    monkeypatch.setattr(state_copy, "decode_records", lambda _: [Mock(index=1)])
    lacking = LackingCommandError("clear", index=1)
    monkeypatch.setattr(state_copy, "apply_entries", Mock(side_effect=lacking))
    copy = state_copy.StateCopy(
        Mock(), Mock(versions=(1, 1)), Mock(), reload=Mock(), reattach=Mock()
    )
    follow_member(copy, records=[b"a deleted command"], is_ready=True)
    assert not copy.is_ready

    follow_member(copy, is_ready=True)
    assert (copy.is_ready, copy.failure) == (True, None)


async def test_a_copy_that_awaits_a_pause_is_ready_and_asks_once_for_the_state(monkeypatch):
    command = Mock(index=1, data=b"a command of the earlier release")
    pause = Mock(index=2, data=head_of(BEGIN_PAUSE))
    monkeypatch.setattr(state_copy, "decode_records", lambda logs: logs)
    monkeypatch.setattr(state_copy, "apply_entries", Mock(side_effect=EarlierCommandError("", 1)))
    reload = Mock()
    copy = state_copy.StateCopy(Mock(), Mock(versions=(2, 2)), Mock(), reload, reattach=Mock())
    follow_member(copy, records=[command], is_ready=True)
    assert (copy.is_ready, copy.failure, reload.call_count) == (True, None, 0)

    copy.take(ToWorker(records=[pause]), 0)
    # The member has skipped the command, too, and so sends the same entries again.
    copy.take(
        ToWorker(start=CopyStart(epoch=2, index=0, is_kept=True), records=[command, pause]), 0
    )
    while copy.is_busy or copy.epoch < 2:
        copy.resume()
        await asyncio.sleep(0)
    assert reload.call_count == 1


async def test_a_copy_that_differs_asks_each_new_member_for_its_state(monkeypatch, caplog):
    monkeypatch.setattr(state_copy, "_RELOAD_PAUSES", (0, 0))
    reload = Mock()
    typed = Mock(history=Mock(index=0, checksum=1), versions=(1, 1))
    copy = state_copy.StateCopy(Mock(), typed, Mock(), reload=reload, reattach=Mock())
    for count in (1, 2):
        follow_member(copy, checksum=(0, 2))
        assert reload.call_count == count
    caplog.clear()
