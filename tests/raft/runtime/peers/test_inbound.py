"""Entries that no correct leader sends."""

import pytest

from harness.raft.memory_cluster import Recorder
from harness.raft.scripted_leader import ScriptedLeader
from rafthttp.raft import InmemNetwork, InmemTransport, MemoryStore, Raft
from rafthttp.raft.errors import TransportError
from rafthttp.raft.types import Configuration, Server
from rafthttp.testing.cluster import fast_config

OWN, LEADER = Server("n1", "a:1"), Server("n2", "a:2")


async def test_a_leader_that_contradicts_a_committed_entry_loses_only_its_stream():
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
        assert (await leader.append(1, 5, [b"b"])).success
        assert raft.failure is None
    finally:
        await leader.close()
        await raft.shutdown()
