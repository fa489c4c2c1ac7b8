"""A copy of a running member's data directory takes no part, and says what to do."""

import shutil
import socket
from contextlib import AsyncExitStack, asynccontextmanager

import httpx
import pytest
from starlette.applications import Starlette

from harness.raft.memory_cluster import Recorder
from harness.servers.error_ids import details
from harness.servers.in_process import served
from harness.servers.ports import free_ports
from harness.waiting import until
from rafthttp import Config, MembershipError, Node, State, form_cluster

PATIENT = Config(heartbeat_timeout=0.5, election_timeout=0.5, leader_lease_timeout=0.5)
EAGER = Config(heartbeat_timeout=0.05, election_timeout=0.05, leader_lease_timeout=0.05)


@pytest.fixture
def at():
    return [f"127.0.0.1:{port}" for port in free_ports(4)]


@asynccontextmanager
async def runs(data_dir, server_id, address, members, *, config=PATIENT, listens=None):
    node = Node(
        Recorder(),
        id=server_id,
        address=address,
        members=members,
        data_dir=data_dir,
        secret_file=data_dir.parent / "secret",
        config=config,
    )
    listener = socket.create_server(("127.0.0.1", int((listens or address).rpartition(":")[2])))
    async with served(node.mount(Starlette()), listener):
        yield node


def copy_of(data_dir):
    """Copy a directory while its server runs."""
    return shutil.copytree(data_dir, data_dir.with_name("copy"))


@pytest.mark.wide
@pytest.mark.parametrize(
    ("of_leader", "is_clone"),
    [
        pytest.param(True, False, id="of the leader"),
        pytest.param(False, False, id="of a follower"),
        pytest.param(True, True, id="with the same address in its settings"),
    ],
)
async def test_a_twin_takes_no_part(tmp_path, at, of_leader, is_clone, caplog):
    form_cluster(tmp_path, at[:3])
    async with AsyncExitStack() as stack:
        hosts = {}
        for number, address in enumerate(at[:3], 1):
            host = await stack.enter_async_context(AsyncExitStack())
            started = runs(tmp_path / f"n{number}", f"n{number}", address, at[:3])
            hosts[await host.enter_async_context(started)] = host
        for node in hosts:
            await node.read_index(timeout=30)
        original = await until(
            lambda: next((n for n in hosts if (n.raft.state is State.LEADER) == of_leader), None),
            "a member has the role",
        )
        others = [node for node in hosts if node is not original]
        address = original.address if is_clone else at[3]
        members = [address, *(node.address for node in others)]
        copy = copy_of(tmp_path / original.id)
        async with runs(copy, original.id, address, members, config=EAGER, listens=at[3]) as twin:
            await until(lambda: "runs twice" in (twin.join_error or ""), "the twin knows")
            async with httpx.AsyncClient(trust_env=False, timeout=30) as http:
                probe = await http.get(f"http://{at[3]}/raft/readyz")
            assert probe.status_code == 503
            logged = details(probe.text, caplog.text)
            assert f"still answers at {original.address}, so this one takes no part" in logged
            with pytest.raises(MembershipError, match="runs twice"):
                await twin.leave()
            known = original.raft.get_configuration()

            # The twin would be the first to campaign, and it has all entries.
            await hosts[original].aclose()
            ids = {node.id for node in others}
            for node in others:
                await until(
                    lambda node=node: getattr(node.raft.leader_with_id(), "id", None) in ids,
                    "another member leads",
                )
                await node.read_index(timeout=30)
                assert node.raft.get_configuration() == known
            assert twin.raft.leader_with_id() is None


@pytest.mark.slow
async def test_a_twin_of_the_only_voter_stops(tmp_path, at, caplog):
    form_cluster(tmp_path, at[:1])
    async with runs(tmp_path / "n1", "n1", at[0], at[:1]) as original:
        await original.read_index(timeout=30)
        async with runs(copy_of(tmp_path / "n1"), "n1", at[1], at[1:2]) as twin:
            await until(lambda: twin.raft.state is State.SHUTDOWN, "the twin stops")
        assert f"another server n1 still answers at {at[0]}" in caplog.text
        await original.read_index(timeout=30)
