"""Entries that no correct leader sends, and entries that a server can no longer store."""

import asyncio

import pytest

from harness.faults.faulty_store import FaultyStore
from harness.raft.memory_cluster import Recorder
from harness.raft.scripted_leader import ScriptedLeader
from harness.waiting import until
from rafthttp.raft import InmemNetwork, InmemTransport, MemoryStore, Raft
from rafthttp.raft.errors import PeerUnreachableError, RemoteError, TransportError
from rafthttp.raft.types import Configuration, Server
from rafthttp.testing.cluster import fast_config

OWN, LEADER = Server("n1", "a:1"), Server("n2", "a:2")


async def test_a_leader_that_contradicts_a_committed_entry_loses_only_its_stream(caplog):
    network, store = InmemNetwork(), MemoryStore()
    transport = InmemTransport(network, OWN.address)
    raft = await Raft.start(fast_config(OWN.id), Recorder(), store, None, transport)
    leader = ScriptedLeader(network, LEADER, OWN, Configuration((OWN, LEADER)), 5)
    try:
        assert (await leader.append(0, 0, [b"a"], commit=1)).success
        leader.term = 6
        with pytest.raises(TransportError):
            await leader.append(0, 0, [b"other", b"b"])
        assert store.last_index() == 1
        assert "Members have lost data" in caplog.text
        assert raft.stats()["log_conflict"] == "the leader contradicts committed entry 1"
        assert "TLS" not in caplog.text
        assert (await leader.append(1, 5, [b"b"])).success
        assert raft.failure is None
    finally:
        await leader.close()
        await raft.shutdown()


async def test_a_failed_disk_is_reported_to_heartbeats_and_never_into_a_pipeline():
    network = InmemNetwork()
    store = FaultyStore(MemoryStore())
    transport = InmemTransport(network, OWN.address)
    raft = await Raft.start(fast_config(OWN.id), Recorder(), store, None, transport)
    leader = ScriptedLeader(network, LEADER, OWN, Configuration((OWN, LEADER)), 5)
    try:
        assert (await leader.append(0, 0, [b"a"])).success
        store.fail_write()
        unwritten = asyncio.create_task(leader.append(1, 5, [b"b"]))
        await until(lambda: raft.failure)
        with pytest.raises(PeerUnreachableError):
            await leader.append(2, 5, [b"c"])
        with pytest.raises(RemoteError, match="the disk has failed"):
            await leader.append(0, 0, [])
        await raft.shutdown()
        with pytest.raises(PeerUnreachableError):
            await unwritten
    finally:
        await leader.close()
        await raft.shutdown()
