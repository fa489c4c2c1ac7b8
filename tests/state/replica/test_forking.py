"""A forked process takes the snapshot of a large state, and this process steps in if it cannot."""

import asyncio
import io
import os
import signal
import sys
import threading
import time
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest

from harness.waiting import until
from rafthttp import Node, StateMachine, command
from rafthttp.interpreter import bare_fork
from rafthttp.member.copies.snapshot_times import SnapshotTimes
from rafthttp.raft import MemorySnapshotStore
from rafthttp.raft.errors import ConfigError, ShutdownError, SnapshotError
from rafthttp.raft.fsm import CaptureLostError
from rafthttp.raft.runtime.snapshots import take as taking
from rafthttp.raft.runtime.snapshots.copying import SnapshotTarget, TransferProgress, write_copy
from rafthttp.raft.types import Configuration
from rafthttp.state.replica import child_process, forking, memory
from rafthttp.state.sessions.fsm import SessionFSM
from rafthttp.state.values.fields import FieldReader, FieldWriter
from rafthttp.support import object_graphs, steps

pytestmark = [
    pytest.mark.skipif(sys.platform != "linux", reason="only Linux forks"),
    pytest.mark.usefixtures("forks_without_held_locks"),
]

COUNT = 2000


@dataclass
class Booking:
    user: str


class Seats(StateMachine):
    halls: dict[str, dict[int, Booking]]
    other: Any = None

    @command
    def book(self, first: int, count: int) -> None:
        hall = self.halls.setdefault("main", {})
        hall.update((seat, Booking(f"user-{seat}")) for seat in range(first, first + count))

    @command
    def spoil(self) -> None:
        self.other = object()


@pytest.fixture(autouse=True)
def children(monkeypatch):
    """The ids of the forked processes. `COUNT` bookings are a large state."""
    monkeypatch.setattr(object_graphs, "_LARGE_SIZE_BYTES", 150_000)
    # The snapshot after the first activation may come so late that it forks, too.
    monkeypatch.setattr(SnapshotTimes, "_has_new_rules", lambda _: False)
    started, start = [], child_process._start

    def note(function):
        pid, pipe = start(function)
        started.append(pid)
        return pid, pipe

    monkeypatch.setattr(child_process, "_start", note)
    yield started
    assert not [pid for pid in started if Path(f"/proc/{pid}").exists()]


@asynccontextmanager
async def large_node(tmp_path):
    async with Node(Seats, data_dir=tmp_path) as node:
        await node.call(Seats.book, 0, COUNT)
        yield node


def before_capture_in_child(monkeypatch, function):

    write = forking._write

    def delayed(take, sink):
        function(sink)
        return write(take, sink)

    monkeypatch.setattr(forking, "_write", delayed)


def written(snapshot):
    sink = io.BytesIO()
    try:
        snapshot.persist(sink)
    finally:
        snapshot.release()
    return sink.getvalue()


async def bookings_after_restart(node, directory):
    await node.stop()
    async with Node(Seats, data_dir=directory) as again:
        assert again.raft.stats()["last_snapshot_index"]
        return len((await again.read()).halls["main"])


@pytest.mark.slow
async def test_a_small_state_is_captured_in_this_process(tmp_path, children):
    async with Node(Seats, data_dir=tmp_path) as node:
        await node.call(Seats.book, 0, 10)
        await node.raft.snapshot()
    assert not children


@pytest.mark.slow
async def test_commands_go_on_and_the_snapshot_has_the_bytes_of_its_moment(
    tmp_path, children, monkeypatch
):
    async with large_node(tmp_path) as node:

        def wait_for_file(_):
            while not (tmp_path / "go").exists():
                os.sched_yield()

        before_capture_in_child(monkeypatch, wait_for_file)
        fsm = node._given.fsm
        snapshot = fsm.snapshot()
        assert node._typed.fsm.snapshot_index == node._typed.fsm.history.index
        expected = written(SessionFSM.snapshot(fsm))
        await node.call(Seats.book, COUNT, 1)
        (tmp_path / "go").touch()
        assert written(snapshot) == expected != written(SessionFSM.snapshot(fsm))
        assert len(children) == 1


@pytest.mark.slow
async def test_a_large_table_of_sessions_alone_is_a_large_state(tmp_path, children):
    async with Node(Seats, data_dir=tmp_path) as node:
        await asyncio.gather(*(node.call_once(f"key-{n}", Seats.book, 0, 1) for n in range(400)))
        await node.raft.snapshot()
        assert len(children) == 1


@pytest.mark.slow
async def test_a_field_that_cannot_be_kept_is_named_as_without_a_fork(
    tmp_path, children, monkeypatch, caplog
):
    async with large_node(tmp_path) as node:
        await node.call(Seats.spoil)
        errors = []
        for switch in ("on", "off"):
            monkeypatch.setenv("RAFTHTTP_SNAPSHOT_FORK", switch)
            with pytest.raises(SnapshotError, match="the field other of Seats") as raised:
                await node.raft.snapshot()
            assert isinstance(raised.value.__cause__, TypeError)
            errors.append(str(raised.value.__cause__))
        assert errors[0] == errors[1]
        assert len(children) == 1
        assert "Commands wait" not in caplog.text


@pytest.mark.wide
@pytest.mark.parametrize(
    ("fault", "text"),
    [
        (lambda: os.kill(os.getpid(), signal.SIGKILL), "was killed"),
        (lambda: threading.Event().wait(), "did nothing"),
        (lambda: len(None), "failed with TypeError"),
    ],
)
async def test_this_process_repeats_the_snapshot_of_a_failed_child(
    tmp_path, children, monkeypatch, caplog, fault, text
):
    async with large_node(tmp_path) as node:
        with monkeypatch.context() as patch:
            if text == "did nothing":
                patch.setattr(child_process, "_IDLE_POLLS_MAX", 2)
            before_capture_in_child(patch, lambda sink: (sink.write(bytes(1 << 20)), fault()))
            meta = await node.raft.snapshot()
        assert meta.size < 1 << 20
        [warning] = [one.getMessage() for one in caplog.records if "Commands wait" in one.msg]
        assert text in warning
        assert len(children) == 1
        await node.call(Seats.book, COUNT, 1)
        await node.raft.snapshot()
        assert len(children) == 2
        assert await bookings_after_restart(node, tmp_path) == COUNT + 1


@pytest.mark.slow
async def test_another_system_captures_in_this_process(tmp_path, monkeypatch, caplog):
    async with large_node(tmp_path) as node:
        monkeypatch.setattr(bare_fork, "_PLATFORM", "darwin")
        await node.raft.snapshot()
        assert caplog.text.count("that needs Linux") == 1
        assert await bookings_after_restart(node, tmp_path) == COUNT


@pytest.mark.slow
async def test_a_child_without_enough_memory_leaves_the_snapshot_to_this_process(
    tmp_path, monkeypatch, caplog
):
    monkeypatch.setattr(memory, "_free_bytes", lambda: [1 << 20])
    async with large_node(tmp_path) as node:
        await node.raft.snapshot()
        assert caplog.text.count("and 1 MiB are free") == 1


@pytest.mark.slow
@pytest.mark.parametrize("is_writing", [False, True])
async def test_a_child_is_stopped_when_memory_runs_out_after_its_start(
    tmp_path, monkeypatch, caplog, is_writing
):
    def never_finish(sink):
        while is_writing:
            sink.write(b"x")
            sink.flush()
        signal.pause()

    before_capture_in_child(monkeypatch, never_finish)
    monkeypatch.setattr(memory, "_free_bytes", lambda: [1 << 20])
    async with large_node(tmp_path) as node:
        await node.raft.snapshot()
        assert caplog.text.count("was stopped with MemoryError") == 1
        assert await bookings_after_restart(node, tmp_path) == COUNT


@pytest.mark.slow
async def test_the_copy_before_an_install_is_repeated_after_a_killed_child(
    tmp_path, children, monkeypatch
):
    before_capture_in_child(monkeypatch, lambda sink: (sink.write(bytes(1 << 20)), os._exit(0)))
    async with large_node(tmp_path) as node:
        fsm, copy = node._given.fsm, SnapshotTarget(MemorySnapshotStore(), 1, 1, Configuration(), 1)
        write_copy(fsm.snapshot, copy, TransferProgress(1))
        assert copy.read_back().read() == written(SessionFSM.snapshot(fsm))
        assert len(children) == 1


@pytest.mark.wide
async def test_a_stop_ends_a_silent_child(tmp_path, children, monkeypatch, caplog):
    async with large_node(tmp_path) as node:
        before_capture_in_child(monkeypatch, lambda _: any(iter(int, 1)))
        snapshot = asyncio.create_task(node.raft.snapshot())
        await until(lambda: node.raft._driver.snapshots.persisting, "the snapshot is captured")
        await node.stop()
        with pytest.raises(ShutdownError):
            await snapshot
        assert len(children) == 1
        assert "still hangs" not in caplog.text


@pytest.mark.wide
@pytest.mark.interpreted
@pytest.mark.parametrize(
    ("forks", "part", "name"),
    [("1", FieldWriter, "capture"), ("1", FieldReader, "read"), ("0", FieldReader, "read")],
)
async def test_long_work_on_a_field_is_not_taken_for_a_hang(
    tmp_path, monkeypatch, children, forks, part, name
):
    work = getattr(part, name)
    slow_steps = iter(range(40))

    def work_slowly(*arguments):
        for _ in slow_steps:
            time.sleep(0.1)
            steps.spend(steps.VALUES_MAX)
        return work(*arguments)

    monkeypatch.setenv("RAFTHTTP_SNAPSHOT_FORK", forks)
    monkeypatch.setattr(taking, "_STALLED_S", 3.0)
    async with large_node(tmp_path) as node:
        monkeypatch.setattr(part, name, work_slowly)
        await node.raft.snapshot()
        monkeypatch.setattr(part, name, work)
        assert node.raft._driver.snapshots.failures == 0
        assert len(children) == int(forks)


@pytest.mark.wide
async def test_a_child_that_is_busy_without_advancing_is_reported(tmp_path, monkeypatch):
    async with large_node(tmp_path) as node:
        monkeypatch.setattr(taking, "_STALLED_S", 0.3)
        before_capture_in_child(monkeypatch, lambda _: any(iter(int, 1)))
        with pytest.raises(SnapshotError, match="has written nothing"):
            await node.raft.snapshot()


async def test_a_malformed_switch_is_refused_at_the_start(tmp_path, monkeypatch):
    monkeypatch.setenv("RAFTHTTP_SNAPSHOT_FORK", "never")
    node = Node(Seats, data_dir=tmp_path)
    with pytest.raises(ConfigError, match="RAFTHTTP_SNAPSHOT_FORK"):
        await node.start()


def test_forks_become_rare_while_each_child_stalls(monkeypatch):
    class Child:
        def __init__(self, _):
            forked.append(number)

        def copy_to(self, _):
            if number != 10:
                raise child_process.StalledChildError
            return ""

    monkeypatch.setattr(forking, "ChildProcess", Child)
    forker, forked = forking.Forker(), []
    for number in range(15):  # noqa: B007 - `Child` reads it
        if snapshot := forker.capture(lambda: None, [bytes(200_000)]):
            with suppress(CaptureLostError):
                snapshot.persist(io.BytesIO())
    assert forked == [0, 2, 5, 10, 11, 13]
