"""After an erasure, a host has deleted data only in the files that the answer names."""

import asyncio
import sys

import msgspec
import pytest

from harness.raft.byte_search import files_with
from harness.servers.typed_nodes import Empty
from harness.servers.worker_nodes import WorkerNode
from harness.waiting import until
from rafthttp import Leader, Node
from rafthttp.features.cache.local.table import find
from rafthttp.host.place.place import MemberPlace
from rafthttp.http.incoming.handler import ForwardRequest
from rafthttp.member.forwarding.format import raise_for_status

PRIVATE = b"ada@example.org"


async def erase(node):
    request = ForwardRequest("snapshot.wait", None, msgspec.json.encode(("key", "erase", "")), None)
    while (response := await node.handler.forward(request)).status == 202:
        pass
    return response.status, response.body.decode()


async def test_only_the_files_of_others_are_named(tmp_path):
    place = MemberPlace(tmp_path, tmp_path)
    async with Node(Empty, data_dir=tmp_path) as node:
        await node.cache.set("ada", PRIVATE)
        await node.cache.delete("ada")
        assert files_with(tmp_path, PRIVATE)
        notes = tmp_path / "notes" / place.starting.name
        notes.parent.mkdir()
        for path in (place.socket, place.starting, place.reservation_file, notes):
            path.write_text("{}")
        status, text = await erase(node)
        assert status == 200, text
        assert msgspec.json.decode(text)["other_files"] == [str(notes)]
        assert files_with(tmp_path, PRIVATE) == []


@pytest.mark.parametrize(("status", "is_in_go"), [(405, True), (401, False)])
async def test_only_a_leader_in_go_must_give_way(monkeypatch, status, is_in_go):
    async def ask_leader():
        raise_for_status(Leader("g1", "127.0.0.1:1"), status, "", nothing_done=False)

    async with Node(Empty) as node:
        monkeypatch.setattr(node, "linearizable", ask_leader)
        answer, text = await erase(node)
    assert answer == (409 if is_in_go else 503)
    assert ("A member in Python must lead first" in text) == is_in_go


@pytest.mark.slow
@pytest.mark.skipif(sys.platform != "linux", reason="only Linux has local reads")
async def test_the_shared_memory_keeps_only_live_keys(tmp_path):
    async def read_until_local(*keys):
        while find(worker._reader().memory, "n", keys) is None:
            await cache.get_many(keys)
            await asyncio.sleep(0.005)

    async with WorkerNode(Empty, data_dir=tmp_path) as worker:
        cache = worker.cache.namespace("n", local_reads=True)
        await cache.set_many({"bob": b"bob@example.org", PRIVATE.decode(): PRIVATE * 5000})
        await read_until_local("bob", PRIVATE.decode())
        await cache.delete(PRIVATE.decode())
        memory = worker._reader().memory
        assert memory.find(PRIVATE, 0) >= 0

        loop = worker.member._runner.parts().loop
        erasing = asyncio.run_coroutine_threadsafe(erase(worker.member), loop)
        assert (await asyncio.wrap_future(erasing))[0] == 200
        assert memory.find(PRIVATE, 0) == -1
        await until(lambda: memory.find(b"bob@example.org", 0) >= 0, "it is loaded without a read")
        await read_until_local("bob")
        assert worker._reader().memory is memory
