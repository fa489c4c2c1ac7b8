"""Any member removes another and writes a backup, in its own process and from a worker."""

import asyncio
import os
import stat

import pytest

from harness.servers import typed_nodes
from harness.servers.typed_nodes import TypedNodes
from harness.servers.worker_nodes import WorkerNode
from harness.waiting import until
from rafthttp import MembershipError, Node, Outcome, RaftError, StateMachine, command
from rafthttp.http import Administrator, dial_tcp, read_secrets
from rafthttp.http.administrator import PIECE_BYTES
from rafthttp.member.operations.backups import Backups
from rafthttp.raft import read_backup
from rafthttp.raft.errors import SnapshotError


class Files(StateMachine):
    contents: list[bytes]

    @command
    def add(self, content: bytes) -> None:
        self.contents.append(content)


@pytest.fixture(params=[Node, WorkerNode])
def node_class(request, monkeypatch):
    monkeypatch.setattr(typed_nodes, "Node", request.param)
    return request.param


@pytest.fixture
def backups(tmp_path):
    directory = tmp_path / "backups"
    directory.mkdir()
    return directory


def leader_first(nodes):
    leader = nodes.running[nodes.leader]
    return [leader, *(node for node in nodes.running.values() if node is not leader)]


async def member_ids(node):
    await node.read()
    member = node.member if isinstance(node, WorkerNode) else node
    return {server.id for server in member.raft.get_configuration().configuration}


def state_in(path):
    pieces = []
    with path.open("rb") as file:
        read_backup(file, lambda _, piece: pieces.append(piece))
    return b"".join(pieces)


@pytest.mark.wide
async def test_a_follower_removes_the_leader_and_itself_but_not_the_last(tmp_path, node_class):
    async with TypedNodes(tmp_path, Files) as nodes:
        leader, second, third = leader_first(nodes)
        await second.remove(leader.id)
        assert await member_ids(third) == {second.id, third.id}
        await second.remove(second.id)
        assert second.has_left
        assert await member_ids(third) == {third.id}
        with pytest.raises(MembershipError, match="left its cluster"):
            await second.remove(third.id)
        with pytest.raises(MembershipError, match="voter"):
            await third.remove(third.id)
        await third.call(Files.add, b"it still serves")


@pytest.mark.wide
async def test_a_mistyped_id_is_refused_with_the_right_ones(tmp_path, node_class):
    refusal = "'m2' is no member, so nothing was removed; the members are n1, n2, n3"
    async with TypedNodes(tmp_path, Files) as nodes:
        _, follower, _ = leader_first(nodes)
        with pytest.raises(MembershipError, match=refusal):
            await follower.remove("m2")
        async with Administrator(read_secrets(tmp_path / "secret"), dial_tcp()) as administrator:
            with pytest.raises(MembershipError, match="'m2' is no member"):
                await administrator.remove(follower.address, "m2", 10)


@pytest.mark.wide
async def test_beside_a_dead_voter_only_that_one_is_removed(tmp_path, node_class):
    async with TypedNodes(tmp_path, Files) as nodes:
        leader, follower, dead = leader_first(nodes)
        dead_id = dead.id
        await nodes.stop(next(number for number, node in nodes.running.items() if node is dead))
        with pytest.raises(MembershipError, match=dead_id):
            await leader.remove(follower.id)
        await follower.remove(dead_id)
        assert await member_ids(leader) == {leader.id, follower.id}


@pytest.mark.wide
async def test_without_a_quorum_only_a_stale_backup_succeeds(tmp_path, backups):
    async with TypedNodes(tmp_path / "data", Files) as nodes:
        kept, *stopped = nodes.running
        node = nodes.running[kept]
        other_id = nodes.running[stopped[0]].id
        await node.call(Files.add, b"before the outage")
        await node.read()
        for number in stopped:
            await nodes.stop(number)
        await until(lambda: node.leader is None, "it knows no leader")
        with pytest.raises(RaftError) as raised:
            await node.remove(other_id, timeout=0.2)
        assert raised.value.outcome is Outcome.UNKNOWN
        with pytest.raises(RaftError):
            await node.backup(backups / "new.tar.gz", timeout=0.2)
        assert os.listdir(backups) == []
        await node.backup(backups / "new.tar.gz", stale=True)
        assert b"before the outage" in state_in(backups / "new.tar.gz")


@pytest.mark.wide
async def test_the_backup_of_a_follower_is_private_and_has_the_last_write(
    tmp_path, backups, node_class
):
    content = os.urandom(PIECE_BYTES + 1)
    path = backups / "new.tar.gz"
    async with TypedNodes(tmp_path / "data", Files) as nodes:
        leader, follower, _ = leader_first(nodes)
        await leader.call(Files.add, content)
        info = await follower.backup(str(path))
        assert info.cluster_id == leader.cluster_id
    assert content in state_in(path)
    assert os.listdir(backups) == [path.name]
    assert stat.S_IMODE(path.stat().st_mode) == 0o600


@pytest.mark.parametrize("error", [SnapshotError("the disk has failed"), asyncio.CancelledError()])
@pytest.mark.slow
async def test_a_backup_that_ends_halfway_leaves_the_earlier_one(
    tmp_path, backups, monkeypatch, error
):
    path = backups / "nightly.tar.gz"
    read_piece = Backups.read_piece
    pieces = []

    async def read_only_one(self, key):
        if pieces:
            raise error
        pieces.append(await read_piece(self, key))
        return pieces[0]

    async with Node(Files, data_dir=tmp_path / "data") as node:
        await node.backup(path)
        earlier = path.read_bytes()
        await node.call(Files.add, os.urandom(PIECE_BYTES + 1))
        monkeypatch.setattr(Backups, "read_piece", read_only_one)
        with pytest.raises(type(error)):
            await node.backup(path)
    assert os.listdir(backups) == [path.name]
    assert path.read_bytes() == earlier


@pytest.mark.slow
async def test_a_backup_replaces_only_an_earlier_one_of_its_cluster(backups):
    path = backups / "nightly.tar.gz"
    (backups / "notes.txt").write_text("keep this")
    async with Node(Files) as node:
        await node.backup(path)
        await node.call(Files.add, b"the last copy")
        await node.backup(path)
        with pytest.raises(FileExistsError, match="is no backup"):
            await node.backup(backups / "notes.txt")
    async with Node(Files) as other:
        with pytest.raises(FileExistsError, match="a backup of the cluster"):
            await other.backup(path)
    assert b"the last copy" in state_in(path)
    assert (backups / "notes.txt").read_text() == "keep this"
