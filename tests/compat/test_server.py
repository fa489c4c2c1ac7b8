"""Servers built by hand with the first release's calls, stores, stream layers and transports."""

import asyncio
from contextlib import AsyncExitStack
from dataclasses import replace

import pytest

import rafthttp as old
from harness.servers.ports import free_ports
from harness.waiting import until
from rafthttp import Config, Configuration, Server, State
from rafthttp.compat.testing import Recorder
from rafthttp.raft.transport.memory import MemoryStreamLayer
from rafthttp.testing import fast_config

pytestmark = pytest.mark.filterwarnings("ignore:.* is deprecated:DeprecationWarning")

BOTH = Configuration((Server("n1", "n1:1"), Server("n2", "n2:1")))


class Without:
    """An object without some attributes, which the first release did not ask for."""

    def __init__(self, inner, *hidden):
        self.inner, self.hidden = inner, hidden

    def __getattr__(self, name):
        if name in self.hidden:
            raise AttributeError(name)
        return getattr(self.inner, name)


class OwnLog(Without):
    def write(self, writes):
        assert not any(write.stable for write in writes)
        self.inner.write(writes)


class OwnLayer(Without):
    async def accept(self):
        return Without(await self.inner.accept(), "peer_id", "sent_bytes")

    async def dial(self, address, timeout):
        return Without(await self.inner.dial(address, timeout), "peer_id", "sent_bytes")


class OwnTransport(Without):
    async def identify(self, address, timeout):
        assert isinstance(address, str)
        return await self.inner.identify(address, timeout)


async def test_own_stores_layers_and_transports_run_a_cluster_that_can_be_recovered():
    network, rafts, stores = old.InmemNetwork(), [], []
    async with AsyncExitStack() as stack:
        for server in BOTH:
            config = fast_config(server.id)
            log, stable = OwnLog(old.MemoryStore(), "get", "set"), old.MemoryStore()
            stores.append((log, stable, old.MemorySnapshotStore()))
            assert not old.has_existing_state(*stores[-1])
            await old.bootstrap_cluster(config, *stores[-1], BOTH)
            layer = OwnLayer(MemoryStreamLayer(network, server.address))
            transport = OwnTransport(old.NetworkTransport(layer))
            rafts.append(await old.Raft.start(config, Recorder(), *stores[-1], transport))
            stack.push_async_callback(rafts[-1].shutdown)
        leader = await until(
            lambda: next((r for r in rafts if r.state is State.LEADER and r.commit_index > 1), None)
        )
        await leader.apply(b"x")
        assert await rafts[0].identify("n2:1", timeout=10) == "n2"
    own, alone, fsm = stores[rafts.index(leader)], (BOTH.get(leader.id),), Recorder()
    assert old.get_configuration(*own) == old.LatestConfiguration(BOTH, 1)
    await old.recover_cluster(Config(leader.id), fsm, *own, Configuration(alone))
    assert (fsm.data, old.get_configuration(*own).configuration.servers) == ([b"x"], alone)


@pytest.mark.slow
@pytest.mark.varying
async def test_a_server_is_released_takes_part_and_is_promoted_by_hand():
    async def start(stack, name, **options):
        (port,), store, handler = free_ports(1), old.MemoryStore(), old.Handler()
        layer = old.Layer("/raft", f"127.0.0.1:{port}", handler, old.dial_tcp())
        config = fast_config(name)
        if not options:
            alone = Configuration((Server(name, layer.address),))
            await old.bootstrap_cluster(config, store, store, None, alone)
        await stack.enter_async_context(old.Listener(handler, "127.0.0.1", port, connections_max=9))
        transport = old.NetworkTransport(layer)
        raft = await old.Raft.start(config, Recorder(), store, store, None, transport, **options)
        stack.push_async_callback(raft.shutdown)
        return raft, handler, layer

    async with asyncio.TaskGroup() as tasks, AsyncExitStack() as stack:
        first, handler, layer = await start(stack, "n1")
        second, _, own = await start(stack, "n2", takes_part=False)
        tasks.create_task(old.handle_change_requests(first, handler.requests()))
        tasks.create_task(old.Autopilot(first, old.AutopilotConfig(), 0.2).run())
        await second.take_part((await own.release("n2", layer.address, 30)).released)
        await own.join("n2", layer.address, 30)
        await until(lambda: len(second.get_configuration().configuration.voters) == 2)


def test_renamed_and_added_fields():
    config = Config("n1", 1.0, 1.0, 0.05, 0.5, False, False, True, 7.0)
    assert config == Config(
        "n1", pre_vote=False, fast_failover=False, lease_reads=True, snapshot_interval=7.0
    )
    assert not config.early_campaign
    assert replace(config, early_campaign=True).fast_failover
    assert old.LogWrite(stable={b"a": b"b"}).values == {b"a": b"b"}
    assert old.RaftState(State.LEADER, 2) != old.RaftState(State.LEADER, 3)
    assert old.FailedHeartbeatObservation("n1") == old.FailedHeartbeatObservation("n1", "lost")
    assert old.Recovered(1, 2, 3, size=4).size == 4
