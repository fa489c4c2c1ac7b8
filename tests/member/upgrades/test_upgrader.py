"""Outdated data are upgraded before they are served, and never beside a member that is too old.

The earlier members are today's code with a lower version. `tests/archives` has real earlier data.
"""

import asyncio
from contextlib import asynccontextmanager, closing, contextmanager
from types import SimpleNamespace

import pytest

from harness.servers.typed_nodes import TypedNodes
from harness.state.typed_members import Members
from harness.waiting import until
from rafthttp import ReplicaFailedError, StateMachine, command
from rafthttp.features.cluster_state import ClusterState
from rafthttp.member.monitoring import own_report
from rafthttp.member.releases.hold_file import store_hold
from rafthttp.member.upgrades import peers
from rafthttp.member.upgrades.peers import Peer, _Release
from rafthttp.member.upgrades.upgrader import Upgrader
from rafthttp.raft.runtime.log.stored_state import HARD_STATE
from rafthttp.raft.storage.sqlite import SqliteStore
from rafthttp.raft.types import Configuration, Server, Suffrage
from rafthttp.state.builtin.versions import OLDEST_SERVED
from rafthttp.state.encoding.definition import Definition
from rafthttp.state.replica import active_rules
from rafthttp.version import VERSION

STEPS = "take a backup, stop all members, upgrade the members and clients, and start them"


class Shop(StateMachine):
    orders: list[str]

    @command
    def order(self, item: str) -> int:
        self.orders.append(item)
        return len(self.orders)


class NextShop(Shop):
    notes: list[str]

    @command
    def order(self, item: str) -> int:
        self.notes.append(item)
        return super().order(item)


@contextmanager
def earlier_release():
    """Let the members that start in the block have version 18, and call themselves 0.12."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(ClusterState, "version", OLDEST_SERVED - 1)
        patch.setattr(active_rules, "OLDEST_SERVED", 0)
        patch.setattr(own_report, "VERSION", "0.12.0")
        yield


@pytest.fixture
def unrecorded_source(monkeypatch):
    """0.12 has recorded no source, so the override in `NextShop` counts as no edit."""
    monkeypatch.setattr(Definition, "command_pieces", [])


def active_version(node):
    return node.process.runner.parts().agreement.hold.report().library_version


@asynccontextmanager
async def stopped_members(tmp_path):
    """Three members of the earlier release have taken an order, and have stopped."""
    nodes = TypedNodes(tmp_path, Shop)
    try:
        with earlier_release():
            await nodes.__aenter__()
            await nodes.running[0].call(Shop.order, "tea")
            for node in nodes.running.values():
                await until(lambda node=node: node.state.orders, "it has the order")
            for number in range(3):
                await nodes.stop(number)
        yield nodes
    finally:
        await nodes.close()


def read_data(directory):
    """Return the log, the term with its vote, and the snapshots of a stopped member."""
    with closing(SqliteStore.open(directory, None)) as store:
        records = store.get_records(store.first_index(), store.last_index(), 1 << 20)
        vote = store.get(HARD_STATE)
    snapshots = {path: path.read_bytes() for path in directory.glob("snapshots/*/*")}
    assert all((records, vote, snapshots))
    return records, vote, snapshots


def data_dirs(tmp_path):
    return sorted(path.parent for path in tmp_path.glob("*/raft.db"))


@pytest.mark.wide
@pytest.mark.usefixtures("unrecorded_source")
async def test_a_majority_upgrades_despite_a_hold_and_a_dead_member(tmp_path):
    async with stopped_members(tmp_path) as nodes:
        assert len(data_dirs(tmp_path)) == 3
        for directory in data_dirs(tmp_path):
            store_hold(directory, is_held=True)
        first, _ = await asyncio.gather(nodes.start(0, NextShop), nodes.start(1, NextShop))
        assert await first.call(Shop.order, "milk") == 2
        assert active_version(first) == ClusterState.version
        assert first.process.typed.fsm.rules.differ, "the application's release is still held"

        late = await nodes.start(2, NextShop)
        assert (await late.read()).orders == ["tea", "milk"]
        assert active_version(late) == ClusterState.version


@pytest.mark.wide
async def test_a_member_refuses_to_start_beside_an_earlier_one_and_can_go_back(tmp_path):
    async with stopped_members(tmp_path) as nodes:
        with earlier_release():
            await asyncio.gather(nodes.start(0), nodes.start(1))
            assert await nodes.running[0].call(Shop.order, "milk") == 2
        before = read_data(data_dirs(tmp_path)[2])
        node = nodes.create(2)
        with pytest.raises(ReplicaFailedError, match=rf"which runs raft-http 0\.12\.0.*{STEPS}"):
            await node.start()
        assert read_data(data_dirs(tmp_path)[2]) == before

        with earlier_release():
            assert await (await nodes.start(2)).call(Shop.order, "jam") == 3


@pytest.mark.wide
async def test_a_member_stops_if_earlier_ones_start_after_it(tmp_path, caplog):
    async with stopped_members(tmp_path) as nodes:
        upgraded = await nodes.start(2)
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(own_report, "VERSION", "0.12.0")
            patch.setattr("rafthttp.member.assembly.refuse_at_start", lambda *_: asyncio.sleep(0))
            patch.setattr("rafthttp.member.agreement.Upgrader", IdleUpgrader)
            await asyncio.gather(nodes.start(0), nodes.start(1))
        await until(lambda: upgraded.raft.failure, "the upgraded member stops")
        assert STEPS in caplog.text
        assert active_version(nodes.running[0]) == OLDEST_SERVED - 1


@pytest.mark.wide
async def test_a_starting_member_accepts_no_stream_while_it_asks_the_others(tmp_path, monkeypatch):
    async with stopped_members(tmp_path) as nodes:
        asked = []

        async def ask_peers(*_):
            asked.append(transports[0]._acceptor.refuses_all)
            return {}

        transports = []
        refuse_at_start = peers.refuse_at_start
        monkeypatch.setattr(peers, "ask_peers", ask_peers)
        monkeypatch.setattr(
            "rafthttp.member.assembly.refuse_at_start",
            lambda *given: transports.append(given[-1]) or refuse_at_start(*given),
        )
        await nodes.start(0)
        assert asked == [True]
        assert not transports[0]._acceptor.refuses_all


OWN = Peer(VERSION, _Release(digest=b"own".hex()))
OTHER = Peer(VERSION, _Release(digest=b"other".hex()))


@pytest.mark.parametrize(
    ("answers", "is_format_1", "obstacle"),
    [
        ({}, False, "no majority"),
        ({"n2": Peer("0.13.0")}, False, "no majority"),
        ({"learner": OWN}, False, "no majority"),
        ({"n2": OTHER}, False, None),  # the application's release is not activated
        ({"n2": OWN}, True, None),
        ({"n2": OWN, "n3": OTHER}, True, "n3 runs another program"),
    ],
)
def test_the_leader_needs_an_upgraded_majority_and_in_format_1_one_program(
    answers, is_format_1, obstacle
):
    servers = [Server(name, f"{name}:1") for name in ("n1", "n2", "n3")]
    servers.append(Server("learner", "learner:1", Suffrage.NONVOTER))
    latest = SimpleNamespace(configuration=Configuration(tuple(servers)))
    raft = SimpleNamespace(id="n1", get_configuration=lambda: latest)
    fsm = SimpleNamespace(digest=b"own", rules=SimpleNamespace(is_format_1=is_format_1))
    found = Upgrader(raft, None, None, fsm)._find_obstacle(answers)
    assert found.startswith(obstacle) if obstacle else found is None


class IdleUpgrader:
    def __init__(self, *_):
        self.run = asyncio.Event().wait


@pytest.mark.wide
async def test_a_server_without_data_waits_instead_of_joining_earlier_members(tmp_path):
    async with stopped_members(tmp_path) as nodes:
        data_dirs(tmp_path)[2].rename(tmp_path / "lost")
        with earlier_release():
            await asyncio.gather(nodes.start(0), nodes.start(1))
        empty = await nodes.start(2)
        await until(lambda: STEPS in (empty.join_error or ""), "it says why it waits")
        assert empty.raft.last_index == 0


@pytest.mark.parametrize(
    ("peer", "release"),
    [
        (Peer("0.1.0"), "raft-http 0.3 or earlier"),
        (Peer("unknown"), "raft-http 0.3 or earlier"),
        (Peer("0.9.0", _Release()), "raft-http 0.9.0"),  # as text, it would sort behind 0.13
        (Peer("0.12.0", _Release()), "raft-http 0.12.0"),
        (Peer("0.13.0", _Release(library_version=19)), None),
        (Peer("0.13.0", _Release(library_version=0)), None),  # it is starting
        (Peer("0.13.0"), None),  # it has an `FSM`
        (
            Peer("0.13.1", _Release(library_version=18)),
            "raft-http 0.13.1 with an unfinished upgrade",
        ),
        (Peer("0.14.0", _Release(library_version=18)), None),  # it waits for the upgrade
        (Peer("1.0.0rc1"), None),
        (Peer(), None),  # a member in Go
    ],
)
def test_only_the_previous_release_with_its_own_version_active_may_be_a_peer(peer, release):
    assert peer.why_too_old() == release


@pytest.mark.usefixtures("unrecorded_source")
def test_the_upgrade_leaves_a_pending_release_and_its_values_as_they_are():
    with earlier_release():
        members = Members(Shop)
        members.deploy(NextShop)
        members.call(Shop.order, "tea")
    members.members = [members.replayed(NextShop)]
    fsm = members.first.fsm
    assert fsm.rules.is_outdated
    members.apply(fsm.rules.upgrade(has_other_programs=False))
    assert fsm.rules.serves
    assert "notes" not in fsm.rules.of[""].fields
    assert members.first.state.notes == ["tea"]  # only `release activate --force` discards it


@pytest.mark.parametrize(
    ("machine", "has_other_programs", "stays_paused"),
    [(Shop, False, False), (Shop, True, True), (NextShop, False, True)],
)
def test_the_upgrade_ends_a_pause_unless_a_release_is_being_deployed(
    machine, has_other_programs, stays_paused
):
    with earlier_release():
        members = Members(Shop)
        members.call(ClusterState.begin_pause)
    members.members = [members.replayed(machine)]
    fsm = members.first.fsm
    members.apply(fsm.rules.upgrade(has_other_programs=has_other_programs))
    assert fsm.rules.serves
    assert fsm.is_paused is members.replayed().fsm.is_paused is stays_paused
    members.activate()
    assert not fsm.is_paused
