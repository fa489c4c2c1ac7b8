"""A backup outlasts a `persist` that writes nothing for long, without a silent connection."""

import asyncio
import io
from contextlib import asynccontextmanager, closing

import msgspec
import pytest
from fastapi import FastAPI

from harness.clocks.virtual_time import in_virtual_time
from harness.raft.gated_snapshots import Gate
from harness.raft.memory_cluster import MemoryCluster, Recorder
from harness.servers.in_process import address_of, loopback_listener, served
from harness.waiting import TIMEOUT_SECONDS, until
from rafthttp import BytesSnapshot, Config, Node
from rafthttp.http import Administrator, dial_tcp
from rafthttp.http.incoming.handler import ForwardRequest, ForwardResponse
from rafthttp.http.security.secret_files import new_secret, write_secret
from rafthttp.member.operations import slow_answers
from rafthttp.member.operations.backups import Backups
from rafthttp.member.operations.slow_answers import SlowAnswers
from rafthttp.raft import FileSnapshotStore, MemorySnapshotStore, read_backup
from rafthttp.raft.errors import PeerUnreachableError
from rafthttp.raft.runtime.snapshots import take

SILENT_SECONDS = 400


class Copying(BytesSnapshot):
    def persist(self, sink):
        asyncio.get_running_loop().block_thread(SILENT_SECONDS)
        super().persist(sink)


class Database(Recorder):
    snapshots = 0

    def snapshot(self):
        self.snapshots += 1
        return Copying(b"state")


class NodeOf:
    id = "n1"
    cluster_id = "cluster"

    def __init__(self, raft):
        self.raft = raft


def request(op, body=b""):
    return ForwardRequest(op, None, body, None)


def slow_request(key, op="backup"):
    return request("snapshot.wait", msgspec.json.encode((key, op, "stale")))


@asynccontextmanager
async def silent_member(store):
    async with MemoryCluster(
        1, make_fsm=Database, make_snapshots=lambda _: store, config=Config("any")
    ) as cluster:
        raft = await cluster.leader()
        await raft.barrier()
        with closing(Backups(NodeOf(raft), store)) as backups:
            yield raft, cluster.fsms["n1"], backups


@pytest.mark.slow
@pytest.mark.parametrize("op", ["backup", "snapshot"])
@in_virtual_time
async def test_no_request_of_a_slow_backup_is_silent_for_long(op):
    clock = asyncio.get_running_loop().time
    async with silent_member(MemorySnapshotStore()) as (_, fsm, backups):
        began = clock()
        status = 202
        while status == 202:
            asked = clock()
            status = (await backups.slow.answer(slow_request("key", op))).status
            assert clock() - asked < 3
        assert (status, fsm.snapshots) == (200, 1)
        assert SILENT_SECONDS <= clock() - began < SILENT_SECONDS + 1


@pytest.mark.slow
@in_virtual_time
async def test_backups_wait_also_behind_two_silent_snapshots(tmp_path):
    async with silent_member(FileSnapshotStore(tmp_path, retain=3)) as (raft, _, backups):
        asking = []
        for _ in range(3):
            await raft.apply(b"+")
            answer = backups.answer(request("backup", b"stale"))
            asking.append((raft.applied_index, asyncio.ensure_future(answer)))
            await asyncio.sleep(70)
        for index, answer in asking:
            response = await answer
            assert response.status == 200, response.body
            assert msgspec.json.decode(response.body)[1]["Index"] >= index


@in_virtual_time
async def test_abandoned_and_malformed_requests_leave_nothing_behind():
    async def never(_):
        try:
            await asyncio.Event().wait()
        finally:
            ended.append(True)
        return ForwardResponse(200)

    ended = []
    answers = SlowAnswers(never)
    assert (await answers.answer(slow_request("key", "leave"))).status == 400
    responses = await asyncio.gather(*(answers.answer(slow_request(str(n))) for n in range(65)))
    assert [response.status for response in responses] == 64 * [202] + [429]
    await asyncio.sleep(61)
    assert len(ended) == 64


@pytest.mark.slow
async def test_an_administrator_waits_until_its_own_timeout(tmp_path, monkeypatch):
    monkeypatch.setattr(take, "_STALLED_S", 0.02)
    monkeypatch.setattr(slow_answers, "_SILENT_SECONDS_MAX", 0.02)
    secret = new_secret()
    write_secret(tmp_path / "secret", secret)
    listener = loopback_listener()
    address = address_of(listener)
    fsm = Gate()
    node = Node(
        fsm, address=address, members=[address], data_dir=tmp_path, secret_file=tmp_path / "secret"
    )
    async with (
        served(node.mount(FastAPI()), listener),
        Administrator([secret], dial_tcp()) as administrator,
    ):
        await node.apply(b"+", timeout=TIMEOUT_SECONDS)
        fsm.open.clear()
        file = io.BytesIO()
        backup = asyncio.ensure_future(administrator.backup(address, file, 600))
        await until(lambda: "written nothing" in str(node.raft.stats()["snapshot_error"]))
        with pytest.raises(PeerUnreachableError, match="within"):
            await administrator.backup(address, io.BytesIO(), 0.3)
        fsm.open.set()
        await backup
    file.seek(0)
    assert read_backup(file).size == 5
