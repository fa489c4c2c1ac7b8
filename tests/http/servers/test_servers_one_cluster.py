"""A lost disk or a second process with a member's id splits no cluster, on each web server."""

import shutil
from pathlib import Path

import pytest

from harness.raft.scripted_leader import ScriptedLeader
from harness.servers.served_nodes import served_nodes
from harness.servers.table import SERVERS
from rafthttp.http import Handler, Layer, dial_tcp
from rafthttp.http.servers.listener import Listener
from rafthttp.raft.errors import MembershipError
from rafthttp.raft.transport.network import NetworkTransport
from rafthttp.raft.types import Configuration, Server, ServerID

pytestmark = [pytest.mark.slow, pytest.mark.soak, pytest.mark.parametrize("server", SERVERS)]


async def test_the_first_node_returns_to_its_cluster_without_its_disk(
    server: str, tmp_path: Path
) -> None:
    with served_nodes(server, 3, tmp_path) as nodes:
        *_, before = [await node.call(b"kept") for node in nodes]
        first = min(nodes, key=lambda node: node.address)  # the one that may form a cluster
        first.kill()
        shutil.rmtree(first.environment["RAFTHTTP_DATA_DIR"])
        first.environment["RAFTHTTP_MEMBERS"] = ",".join(node.address for node in nodes)
        first.start()
        await first.call(b"after")
        for node in nodes:
            state = await node.call()
            assert (state["cluster_id"], state["commands"]) == (before["cluster_id"], 4)


async def test_a_second_process_cannot_take_the_id_of_a_living_member(
    server: str, tmp_path: Path
) -> None:
    with served_nodes(server, 3, tmp_path) as nodes:
        *_, before = [await node.call() for node in nodes]
        victim, _, leader = sorted(nodes, key=lambda node: node.id == before["leader"])
        handler = Handler(identity=victim.identity(victim.id))
        async with Listener(handler, "127.0.0.1", 0) as listener:
            layer = Layer("/raft", f"127.0.0.1:{listener.port}", handler, dial_tcp())
            twin = Server(ServerID(victim.id), layer.address)
            accepting = ScriptedLeader(NetworkTransport(layer), twin, twin, Configuration(()), 1)
            try:
                for change in (layer.join, layer.readmit):
                    with pytest.raises(MembershipError, match=victim.address):
                        await change(twin.id, leader.address, 30)
            finally:
                await accepting.close()
        assert (await leader.call())["last_index"] == before["last_index"]
