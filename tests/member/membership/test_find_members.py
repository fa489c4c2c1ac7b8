"""Members that come back at new addresses elect a leader, and a long wait is a warning."""

import asyncio
import json
import shutil
import socket
import sys
from contextlib import AsyncExitStack, asynccontextmanager
from types import SimpleNamespace

import httpx
import pytest
from starlette.applications import Starlette

from harness.processes.program import Program
from harness.raft.memory_cluster import Recorder
from harness.servers.error_ids import details
from harness.servers.in_process import served
from harness.servers.ports import free_ports
from harness.waiting import until
from rafthttp import AutopilotConfig, Config, Node
from rafthttp.kv.state import KeyValues
from rafthttp.member.membership import find_members
from rafthttp.member.membership import member as membership
from rafthttp.member.membership.formation import Introduction, Stage
from rafthttp.raft.types import Configuration, Server, State

FAST = Config(heartbeat_timeout=0.2, election_timeout=0.2, leader_lease_timeout=0.2)


@pytest.fixture
def at(monkeypatch):
    """Shorten the waits, and return addresses."""
    monkeypatch.setattr(find_members, "_PAUSE_SECONDS", 0.1)
    monkeypatch.setattr(membership, "EMPTY_SECONDS", 0.1)
    monkeypatch.setattr("rafthttp.member.membership.join._JOIN_PAUSES", (0.05, 0.2))
    return [f"127.0.0.1:{port}" for port in free_ports(6)]


@pytest.fixture
def impatient(monkeypatch):
    for module in (find_members, membership):
        monkeypatch.setattr(module, "WARN_SECONDS", 0.3)


@asynccontextmanager
async def running(directory, addresses, listed=None, *, named=True, state=None):
    """Run n1, n2, … at these addresses."""
    async with AsyncExitStack() as stack:
        nodes = []
        for number, address in enumerate(addresses, 1):
            node = Node(
                state or Recorder(),
                id=f"n{number}" if named else None,
                address=address,
                members=listed or addresses,
                data_dir=directory / f"n{number}",
                config=FAST,
                autopilot=AutopilotConfig(server_stabilization_time=0.1),
            )
            listener = socket.create_server(("127.0.0.1", int(address.rpartition(":")[2])))
            await stack.enter_async_context(served(node.mount(Starlette()), listener))
            nodes.append(node)
        yield nodes


async def settled(nodes):
    """Wait until each node knows a leader, and all nodes as voters at their addresses."""
    wanted = {(node.id, node.address) for node in nodes}

    def knows(node):
        voters = node.raft.get_configuration().configuration.voters
        has_all = wanted <= {(one.id, one.address) for one in voters}
        return has_all and not node.joining and node.raft.leader_with_id()

    await until(lambda: all(map(knows, nodes)), "the configuration has the addresses")


def warnings(caplog, text):
    return [one.message for one in caplog.records if one.levelno >= 30 and text in one.message]


@pytest.mark.wide
@pytest.mark.parametrize(
    ("places", "named"),
    [
        pytest.param((3, 4, 5), False, id="all, default ids"),
        pytest.param((3, 4), True, id="a majority, and the third is down"),
        pytest.param((1, 2, 0), False, id="in a circle, default ids"),
        pytest.param((1, 0, 2), True, id="two swap"),
        pytest.param((3, 4, 2), True, id="a majority", marks=pytest.mark.soak),
        pytest.param((1, 2, 3), True, id="in a chain", marks=pytest.mark.soak),
        pytest.param((1, 0, 2, 3, 4), True, id="two of five swap", marks=pytest.mark.soak),
    ],
)
async def test_members_that_moved_together_elect_a_leader(tmp_path, at, places, named):
    old = at[: max(3, len(places))]
    async with running(tmp_path, old, named=named) as nodes:
        await settled(nodes)
        index, cluster = await nodes[0].read_index(), nodes[0].cluster_id
    new = [at[place] for place in places]
    async with running(tmp_path, new, [*new, *old[len(new) :]], named=named) as nodes:
        await settled(nodes)
        for node in nodes:
            assert await node.read_index() > index
            assert node.cluster_id == cluster


@pytest.mark.wide
@pytest.mark.usefixtures("impatient")
async def test_copies_of_a_running_cluster_elect_no_leader(tmp_path, at, caplog):
    async with running(tmp_path / "first", at[:3]) as nodes:
        await settled(nodes)
    shutil.copytree(tmp_path / "first", tmp_path / "copy")
    async with running(tmp_path / "first", at[:3]) as nodes:
        await settled(nodes)
        async with running(tmp_path / "copy", at[3:]) as copies:
            await until(lambda: len(warnings(caplog, "runs twice")) >= 3, "the copies warn")
            assert not any(copy.raft.leader_with_id() for copy in copies)
        await settled(nodes)


@pytest.mark.wide
@pytest.mark.usefixtures("impatient")
async def test_without_all_members_the_log_and_the_probe_name_a_repair(tmp_path, at, caplog):
    async with running(tmp_path, at[:3], state=KeyValues) as nodes:
        await settled(nodes)
    async with running(tmp_path, at[3:5], at[3:], state=KeyValues):
        await until(lambda: warnings(caplog, "Start n3 with"), "a warning")
        async with httpx.AsyncClient(trust_env=False, timeout=30) as http:
            probe = await http.get(f"http://{at[3]}/raft/readyz")
    for text in (warnings(caplog, "Start n3 with")[0], details(probe.text, caplog.text)):
        assert f"old addresses: n1 at {at[0]}, n2 at {at[1]}, n3 at {at[2]}" in text
    (tmp_path / "peers.json").write_text(json.dumps([{"id": "n1", "address": at[3]}]))
    words = details(probe.text, caplog.text).split("`")[1].replace("DIR", "n1").split()
    await asyncio.to_thread(Program.run, [sys.executable, "-m", *words], cwd=tmp_path, check=True)
    for name in ("n2", "n3"):
        shutil.rmtree(tmp_path / name)
    async with running(tmp_path, at[3:], state=KeyValues) as nodes:
        await settled(nodes)


@pytest.mark.wide
@pytest.mark.usefixtures("impatient")
async def test_a_long_wait_is_a_warning_without_data_and_with_it(tmp_path, at, caplog):
    async with running(tmp_path, at[:1], at[:2]):
        await until(lambda: warnings(caplog, f"a cluster: no answer from {at[1]}"), "a warning")
    async with running(tmp_path, at[:2]) as nodes:
        await settled(nodes)
    async with running(tmp_path, at[:1], at[:2]):
        refused = f"{at[1]} (cannot connect to {at[1]}: connection refused). More than half of"
        await until(lambda: warnings(caplog, refused), "a warning")


async def test_a_member_that_has_failed_waits_for_no_leader(monkeypatch, caplog):
    monkeypatch.setattr(find_members, "_PAUSE_SECONDS", 0)
    monkeypatch.setattr(find_members, "WARN_SECONDS", 0)
    rounds = []

    async def ask_all():
        return "nobody answers"

    raft = SimpleNamespace(id="n1", failure=OSError(), leader_with_id=lambda: rounds.append(1))
    finder = find_members.MemberFinder(raft, None, SimpleNamespace(moved={}), None, lambda: True)
    monkeypatch.setattr(finder, "_ask_all", ask_all)
    task = asyncio.create_task(finder.run())
    try:
        await until(lambda: len(rounds) > 10)
        assert not warnings(caplog, "waiting for a leader")
        raft.failure = None
        await until(lambda: warnings(caplog, "waiting for a leader"))
    finally:
        task.cancel()
        await asyncio.wait([task])


@pytest.mark.parametrize(
    ("closed", "advice"),
    [
        (["a:1"], "That is its own address"),
        (["b:1"], "More than half"),
        (["a:1", "b:1"], "More than half"),
    ],
)
async def test_a_member_that_reaches_all_but_itself_blames_its_port(monkeypatch, closed, advice):
    addresses = ("a:1", "b:1")
    configuration = Configuration(tuple(Server(id=one, address=one) for one in addresses))

    def introduce(address):
        return Introduction(address, address, address, Stage.MEMBER, addresses)

    async def ask(_layer, address):
        return "connection refused" if address in closed else introduce(address)

    monkeypatch.setattr(find_members, "ask", ask)
    monkeypatch.setattr(find_members, "failed_disks", lambda _: [])
    raft = SimpleNamespace(
        state=State.FOLLOWER,
        failure=None,
        leader_with_id=lambda: None,
        get_configuration=lambda: SimpleNamespace(configuration=configuration),
    )
    transport = SimpleNamespace(moved={})
    finder = find_members.MemberFinder(
        raft, None, transport, lambda: introduce("a:1"), lambda: True
    )
    assert advice in await finder._ask_all()
