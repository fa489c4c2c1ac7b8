"""Only a server's own report that it has no state allows its readmission."""

import pytest

from harness.raft.memory_cluster import MemoryCluster
from rafthttp.http.removal import check_state_lost
from rafthttp.raft.errors import ConfigurationChangeError


async def test_a_server_that_has_its_state_or_is_silent_has_not_lost_it():
    async with MemoryCluster() as cluster:
        leader = await cluster.leader()
        servers = leader.get_configuration().configuration.servers
        server = next(s for s in servers if s.id != leader.id)
        with pytest.raises(ConfigurationChangeError, match="still has its state"):
            await check_state_lost(leader, server, 30)
        await cluster.stop(server.id)
        with pytest.raises(ConfigurationChangeError, match="cannot be reached from server"):
            await check_state_lost(leader, server, 0.1)
