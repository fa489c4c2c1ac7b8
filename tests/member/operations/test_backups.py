"""A member hands out no old or short snapshot as a backup, and keeps few of them open."""

import asyncio
import io
from contextlib import closing
from types import SimpleNamespace

import msgspec
import pytest

from harness.servers.typed_nodes import Empty, TypedNodes
from harness.waiting import TIMEOUT_SECONDS
from rafthttp.http.administrator import SlowRequest
from rafthttp.http.headers import Headers
from rafthttp.http.messages import ForwardRequest
from rafthttp.http.security.access import Principal
from rafthttp.member.operations.backups import _OPEN_MAX, Backups
from rafthttp.raft.errors import NothingNewToSnapshotError, UnknownLeaderError
from rafthttp.raft.storage.protocols import SnapshotMeta


class Member:
    """A node without a leader, its `Raft` and its store, with one snapshot at entry 7."""

    id, cluster_id = "n1", "cluster"
    _driver = SimpleNamespace(why_no_leader=lambda: "")

    def __init__(self, applied_index=7, data=b"state"):
        self.raft, self.applied_index, self.data, self.files = self, applied_index, data, []
        self.meta = SnapshotMeta("1-7-1", 7, 1, (), 1, 5, 1)

    def leader_with_id(self):
        return None

    async def linearizable(self):
        raise UnknownLeaderError("no leader")

    async def snapshot(self):
        raise NothingNewToSnapshotError("nothing new")

    def list(self):
        return [self.meta]

    def open(self, snapshot_id):
        self.files.append(io.BytesIO(self.data))
        return self.meta, self.files[-1]


async def ask(backups, op, body=b""):
    response = await backups.answer(SimpleNamespace(op=op, body=body, sender="administrator"))
    return response.status, response.body


async def begin(backups):
    _, body = await ask(backups, "backup", b"stale")
    return msgspec.json.decode(body)[0].encode()


async def test_only_a_stale_backup_needs_no_leader():
    member = Member()
    backups = Backups(member, member)
    assert await ask(backups, "backup") == (503, b"no leader")
    assert await ask(backups, "backup.read", await begin(backups)) == (200, b"state")
    assert [file.closed for file in member.files] == [True]


@pytest.mark.parametrize(
    ("applied_index", "answer"),
    [(7, (200, b'["n1",7,5]')), (8, (500, b"n1 has no usable snapshot: ask another member"))],
)
async def test_the_last_snapshot_counts_only_if_it_has_all_that_is_applied(applied_index, answer):
    member = Member(applied_index)
    assert await ask(Backups(member, member), "snapshot") == answer


async def test_a_member_without_snapshots_says_so():
    assert await ask(Backups(Member(), None), "backup") == (500, b"n1 has no snapshot store")


async def test_a_snapshot_that_is_cut_short_ends_the_backup():
    member = Member(data=b"sta")
    backups = Backups(member, member)
    key = await begin(backups)
    assert await ask(backups, "backup.read", key) == (200, b"sta")
    status, body = await ask(backups, "backup.read", key)
    assert (status, body) == (500, b"the snapshot is cut short: ask another member")
    assert member.files[0].closed


async def test_one_backup_too_many_ends_the_oldest_and_a_stop_ends_all():
    member = Member()
    with closing(Backups(member, member)) as backups:
        keys = [await begin(backups) for _ in range(_OPEN_MAX + 1)]
        assert [file.closed for file in member.files] == [True] + _OPEN_MAX * [False]
        status, body = await ask(backups, "backup.read", keys[0])
        assert status == 500
        assert b"has given the backup up" in body
    assert all(file.closed for file in member.files)


@pytest.mark.slow
@pytest.mark.parametrize("op", ["snapshot", "backup"])
async def test_a_web_server_that_stops_need_not_wait_for_a_snapshot(tmp_path, monkeypatch, op):
    begun = asyncio.Event()

    async def never_complete():
        begun.set()
        await asyncio.Event().wait()

    async with TypedNodes(tmp_path, Empty, 1) as nodes, asyncio.timeout(TIMEOUT_SECONDS):
        node = nodes.running[0]
        monkeypatch.setattr(node.raft, "snapshot", never_complete)
        body = msgspec.json.encode(SlowRequest("key", op, ""))
        request = ForwardRequest("snapshot.wait", Headers(()), body, Principal("administrator"))
        asking = asyncio.ensure_future(node.handler.forward(request))
        await begun.wait()
        node._runner.parts()._end_open_responses()
        response = await asking
        assert response.status == 500
        assert b"is shutting down, and its snapshot is not complete" in response.body
