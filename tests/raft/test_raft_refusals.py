"""Calls and messages that a server refuses, and errors of a state machine that stop it."""

import asyncio
import io

import pytest

from harness.raft.gated_snapshots import Gate, cluster_of, gate
from harness.raft.memory_cluster import MemoryCluster, Recorder
from harness.waiting import until
from rafthttp.raft import InmemNetwork, InmemTransport, MemoryStore, Raft
from rafthttp.raft.errors import (
    CantBootstrapError,
    ConfigError,
    Outcome,
    RaftError,
    ShutdownError,
    SnapshotError,
    TimedOutError,
)
from rafthttp.raft.runtime.log.stored_state import bootstrap
from rafthttp.raft.storage.protocols import SnapshotMeta
from rafthttp.raft.types import Configuration, LogPosition, Server, State, Suffrage
from rafthttp.testing.cluster import fast_config

ONE = Configuration((Server("n1", "a:1"),))
BACKUP = SnapshotMeta(id="b", index=9, term=1, configuration=ONE, configuration_index=1, size=0)


async def start(fsm):
    """Start a server that has neither state nor a snapshot store."""
    transport = InmemTransport(InmemNetwork(), "a:1")
    return await Raft.start(fast_config("n1"), fsm, MemoryStore(), None, transport)


@pytest.mark.parametrize("name", ["apply", "end_batch", "snapshot", "restore"])
async def test_a_state_machine_with_an_async_method_is_refused(name):
    async def method(*_):
        raise AssertionError

    with pytest.raises(ConfigError, match=rf"Eager\.{name} is an async function"):
        await start(type("Eager", (Recorder,), {name: method})())


def test_a_first_configuration_without_a_voter_is_not_stored():
    store = MemoryStore()
    with pytest.raises(CantBootstrapError, match="needs a voter"):
        bootstrap(store, None, Configuration((Server("n1", "a:1", Suffrage.NONVOTER),)), 0)
    assert store.last_index() == 0


def test_two_servers_cannot_have_one_address():
    with pytest.raises(ValueError, match="the same address"):
        Configuration((Server("n1", "a:1"), Server("n2", "a:1")))


@pytest.mark.parametrize(
    "call",
    [
        lambda raft: raft.bootstrap_cluster(ONE),
        lambda raft: raft.readmit(LogPosition(1, 1)),
        lambda raft: raft.restore(BACKUP, io.BytesIO()),
        lambda raft: raft.read_index(),
    ],
    ids=["bootstrap_cluster", "readmit", "restore", "read_index"],
)
async def test_a_server_that_is_shut_down_refuses_definitely(call):
    raft = await start(Recorder())
    await raft.shutdown()
    with pytest.raises(ShutdownError) as caught:
        await call(raft)
    assert caught.value.outcome is Outcome.DEFINITE


async def test_a_server_without_a_snapshot_store_takes_and_restores_none():
    raft = await start(Recorder())
    try:
        await raft.bootstrap_cluster(ONE)
        await until(lambda: raft.state is State.LEADER)
        await raft.apply(b"a")
        with pytest.raises(SnapshotError, match="no snapshot store"):
            await raft.snapshot()
        with pytest.raises(SnapshotError, match="no snapshot store, so it cannot restore"):
            await raft.restore(BACKUP, io.BytesIO())
        assert await raft.apply(b"b") == 2
    finally:
        await raft.shutdown()


async def test_only_one_restore_runs_at_a_time():
    async with cluster_of(1, make_fsm=Gate) as cluster:
        leader = await cluster.leader()
        fsm = gate(cluster, leader.id)
        fsm.open.clear()
        first = asyncio.create_task(leader.restore(BACKUP, io.BytesIO(), timeout=60))
        await until(fsm.waiting.is_set)
        try:
            with pytest.raises(TimedOutError) as caught:
                await leader.restore(BACKUP, io.BytesIO(), timeout=0.01)
            assert caught.value.outcome is Outcome.DEFINITE
        finally:
            fsm.open.set()
            await first
        assert fsm.restored == 1


async def test_a_cancellation_at_the_end_of_a_batch_stops_the_server():
    class Cancelled(Recorder):
        def end_batch(self):
            if self.logs:
                raise asyncio.CancelledError

    async with MemoryCluster(1, make_fsm=Cancelled) as cluster:
        leader = await cluster.leader()
        with pytest.raises(RaftError) as caught:
            await leader.apply(b"a")
        assert caught.value.outcome is Outcome.UNKNOWN
        assert "the state machine raised CancelledError" in str(leader.failure)


async def test_a_call_from_a_thread_without_a_loop_says_how_to_make_it():
    raft = await start(Recorder())
    try:
        with pytest.raises(RuntimeError, match=r"use asyncio\.run_coroutine_threadsafe"):
            await asyncio.to_thread(raft.apply(b"a").send, None)
    finally:
        await raft.shutdown()
