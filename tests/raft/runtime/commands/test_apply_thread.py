"""A state machine with `blocking` may take as long as it likes."""

import asyncio
import io
import sys
import threading
from contextlib import asynccontextmanager
from dataclasses import replace

import pytest

from harness.processes.program import Program
from harness.raft.memory_cluster import MemoryCluster, Recorder
from harness.waiting import until
from rafthttp import Node, SessionFSM
from rafthttp.member.monitoring import verdicts
from rafthttp.raft.errors import (
    ConfigError,
    DirectoryInUseError,
    LeadershipLostError,
    Outcome,
    OverloadedError,
    ShutdownError,
    TimedOutError,
    describe_failure,
)
from rafthttp.raft.runtime import worker
from rafthttp.raft.runtime.commands import applier, apply_thread
from rafthttp.raft.runtime.lifecycle import restore_and_load
from rafthttp.raft.storage.memory import MemoryStore
from rafthttp.testing.cluster import fast_config

CONFIG = fast_config("any")


class Gated(Recorder):
    """The command `wait` returns once `gate` is set, or raises `error` then."""

    blocking = True
    error = None

    def __init__(self):
        super().__init__()
        self.gate = threading.Event()
        self.threads = set()
        self.is_waiting = False
        self.batches = []

    def apply(self, log):
        self.threads.add(threading.current_thread())
        if log.data == b"wait":
            self.is_waiting = True
            self.gate.wait(20)
            self.is_waiting = False
            if self.error is not None:
                raise self.error
        return super().apply(log)

    def end_batch(self):
        self.threads.add(threading.current_thread())
        self.batches.append(self.data)

    def store_configuration(self, index, configuration):
        self.threads.add(threading.current_thread())

    def snapshot(self):
        assert not self.is_waiting
        return super().snapshot()

    def restore(self, source):
        assert not self.is_waiting
        super().restore(source)


async def begin_waiting(server, fsm):
    call = asyncio.ensure_future(server.apply(b"wait"))
    call.add_done_callback(lambda _: call.cancelled() or call.exception())
    await until(lambda: fsm.is_waiting)
    return call


@asynccontextmanager
async def waiting_leader(size=1, **settings):
    async with MemoryCluster(size, make_fsm=Gated, config=replace(CONFIG, **settings)) as cluster:
        leader = await cluster.leader()
        fsm = cluster.fsms[leader.id]
        try:
            yield leader, fsm, await begin_waiting(leader, fsm)
        finally:
            for member in cluster.fsms.values():
                member.gate.set()


async def test_entries_are_committed_during_a_command_and_applied_on_one_thread():
    async with waiting_leader() as (leader, fsm, call):
        index = leader.last_index
        later = asyncio.create_task(leader.apply(b"later"))
        await until(lambda: leader.commit_index > index)
        assert leader.stats()["applying_index"] == index
        fsm.gate.set()
        assert (await call, await later) == (1, 2)
        assert fsm.batches[-1] == [b"wait", b"later"]
        assert leader.stats()["applying_index"] is None
        assert leader.metrics().fsm_applying == 0
    assert [thread.name for thread in fsm.threads] == ["rafthttp-apply"]


@pytest.mark.parametrize("value", [False, ["a user"], lambda: None])
async def test_an_attribute_with_another_meaning_asks_for_no_thread(value):
    fsm = Gated()
    fsm.blocking = value
    async with Node(fsm) as node:
        await node.apply(b"a")
    assert fsm.threads == {threading.current_thread()}


async def test_a_snapshot_and_a_restore_wait_for_the_running_command():
    async with waiting_leader() as (leader, fsm, _):
        taking = asyncio.create_task(leader.snapshot())
        await until(lambda: leader._driver.applier.is_held)
        fsm.gate.set()
        meta = await taking
        assert meta.index == leader.last_index
        fsm.gate.clear()
        call = await begin_waiting(leader, fsm)
        restoring = asyncio.create_task(leader.restore(replace(meta, size=0), io.BytesIO()))
        await until(lambda: leader._driver.applier.is_held)
        fsm.gate.set()
        await restoring
        assert (await call, fsm.data) == (2, [])


async def test_commands_go_on_after_a_cancelled_hold():
    async with waiting_leader() as (leader, fsm, _):
        holding = asyncio.create_task(leader._driver.applier.hold())
        await until(lambda: leader._driver.applier.is_held)
        holding.cancel()
        fsm.gate.set()
        assert await leader.apply(b"later", timeout=10) == 2


@pytest.mark.interpreted
async def test_calls_that_give_up_behind_a_command_do_not_pile_up(monkeypatch):
    monkeypatch.setattr(applier, "_WAITERS_MIN", 4)
    async with waiting_leader(pending_applies_max=3) as (leader, fsm, _):
        patient = asyncio.create_task(leader.read_index())
        for _ in range(20):
            with pytest.raises(TimedOutError):
                await leader.read_index(timeout=0.001)
        assert len(leader._driver.applier._waiters) <= 4
        for _ in range(2):
            call = asyncio.create_task(leader.apply(b"a"))
            await until(lambda last=leader.last_index: leader.last_index > last)
            call.cancel()
        with pytest.raises(OverloadedError):
            await leader.apply(b"a")
        fsm.gate.set()
        assert await patient


@pytest.mark.slow
@pytest.mark.parametrize("hangs", [False, True])
async def test_the_client_of_a_deposed_leader_gets_its_result_unless_the_command_hangs(hangs):
    timeouts = dict.fromkeys(("heartbeat_timeout", "election_timeout", "leader_lease_timeout"), 0.8)
    async with waiting_leader(3, **timeouts) as (leader, fsm, call):
        await leader.leadership_transfer()
        if hangs:
            with pytest.raises(LeadershipLostError) as raised:
                await call
            assert raised.value.outcome is Outcome.UNKNOWN
        else:
            fsm.gate.set()
            assert await call == 1


@pytest.mark.parametrize("kind", [MemoryError, KeyboardInterrupt, SystemExit])
async def test_a_failure_on_the_thread_stops_only_the_server_and_names_the_entry(kind):
    fsm = Gated()
    fsm.error = kind()
    async with Node(fsm) as node:
        call = await begin_waiting(node, fsm)
        index = node.raft.last_index
        fsm.gate.set()
        with pytest.raises(ShutdownError):
            await call
        assert kind.__name__ in describe_failure(node.raft.failure)
        assert f"at log index {index}" in describe_failure(node.raft.failure)
        assert node.raft.applied_index < index


async def test_a_failed_end_of_a_batch_names_its_last_entry_and_not_the_next(monkeypatch):
    monkeypatch.setattr(apply_thread, "_SLICE_SECONDS", -1)
    fsm = Gated()
    fsm.end_batch = lambda: 1 / 0
    async with MemoryCluster(1, make_fsm=lambda: fsm) as cluster:
        leader = await cluster.leader()
        await asyncio.gather(leader.apply(b"a"), leader.apply(b"b"), return_exceptions=True)
        (applied,) = fsm.logs
        assert f"at log index {applied.index}" in describe_failure(leader.failure)


async def test_a_repetition_is_answered_through_the_log_and_applied_once():
    fsm = Gated()
    async with Node(SessionFSM(fsm)) as node:
        answers = [await node.apply(bytes(100_000), request_id="large") for _ in range(2)]
        last = node.raft.last_index
        records = await node.raft._driver.read(last, last, 1 << 20)
    assert answers == [1, 1]
    assert last > fsm.logs[0].index
    assert len(records[0]) > 100_000, "the last entry is the repetition, and not a barrier"


async def test_a_hanging_command_shows_in_the_log_the_status_and_the_metrics(monkeypatch, caplog):
    monkeypatch.setattr(apply_thread, "STALLED_SECONDS", 0.01)
    monkeypatch.setattr(verdicts, "STALLED_SECONDS", 0.01)
    fsm = Gated()
    async with Node(fsm) as node:
        # A batch warns once. With an earlier entry in it, a slow thread would be found at that one.
        await node.raft.barrier()
        call = await begin_waiting(node, fsm)
        text = f"has been applying log index {node.raft.last_index} for"
        await until(lambda: text in caplog.text)
        (server,) = (await node.overview()).servers
        assert not server.healthy
        assert text in server.reason
        assert node.raft.metrics().fsm_applying >= 0.01
        parts = node._runner.parts()
        assert await parts.obstacle(must_be_ready=False) is None
        fsm.gate.set()
        await call


@pytest.mark.parametrize("is_cancelled", [False, True])
async def test_a_stop_ends_the_running_batch_and_begins_no_other(is_cancelled):
    async with waiting_leader() as (leader, fsm, call):
        later = asyncio.create_task(leader.apply(b"later"))
        await until(lambda index=leader.last_index: leader.commit_index > index)
        stopping = asyncio.create_task(leader.shutdown())
        for pending in (call, later):
            with pytest.raises(ShutdownError):
                await pending
        assert not stopping.done()
        if is_cancelled:
            stopping.cancel()
        fsm.gate.set()
        await leader.shutdown()
        assert fsm.batches[-1] == fsm.data == [b"wait"]


async def test_a_failure_during_the_stop_is_logged(caplog):
    async with waiting_leader() as (leader, fsm, call):
        stopping = asyncio.create_task(leader.shutdown())
        await asyncio.wait({call})
        fsm.error = MemoryError()
        fsm.gate.set()
        await stopping
    assert "failed while its server stopped" in caplog.text


@pytest.mark.slow
def test_nothing_starts_beside_a_thread_that_has_outlived_its_server(tmp_path, monkeypatch, caplog):
    fsm = Gated()
    node = Node(fsm, data_dir=tmp_path)

    async def stop_during_a_command():
        with monkeypatch.context() as patch:
            async with node:
                await begin_waiting(node, fsm)
                patch.setattr(worker, "_CLOSE_TIMEOUT_S", 0.01)

    async def start_in_vain():
        for second in (node, Node(fsm), Node(SessionFSM(fsm))):
            with pytest.raises(ConfigError, match="still uses this Gated"):
                await second.start()
        with pytest.raises(ConfigError, match="still uses this Gated"):
            await restore_and_load(CONFIG, fsm, MemoryStore(), None)
        with pytest.raises(DirectoryInUseError):
            await Node(Gated(), data_dir=tmp_path).start()

    async def start_again():
        async with node:
            return await node.apply(b"later")

    asyncio.run(stop_during_a_command())
    assert "its data directory stays locked" in caplog.text
    asyncio.run(start_in_vain())
    fsm.gate.set()
    fsm.threads.pop().join()
    assert asyncio.run(start_again()) == 2


_ENDS_DURING_A_COMMAND = """
import asyncio, threading
from rafthttp import FSM, Node
from rafthttp.raft.runtime import worker

entered = threading.Event()

class Hanging(FSM):
    blocking = True
    def restore(self, source): ...
    def apply(self, log):
        entered.set()
        threading.Event().wait()

async def main():
    node = Node(Hanging())
    await node.start()
    call = asyncio.ensure_future(node.apply(b"a"))
    await asyncio.to_thread(entered.wait)
    worker._CLOSE_TIMEOUT_S = 0.01

asyncio.run(main())
"""


@pytest.mark.wide
def test_a_hanging_command_does_not_keep_the_process_from_ending():
    line = [sys.executable, "-c", _ENDS_DURING_A_COMMAND]
    ended = Program.run(line, capture_output=True, text=True, timeout=60, check=True)
    assert "stops while its state machine has been applying" in ended.stderr
    assert "Traceback" not in ended.stderr
